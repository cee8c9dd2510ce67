package rowlife

// Passage is what the history shows of the way from a removed version to an added one with the same key.
type Passage byte

// The values of Passage.
const (
	// Removed means that the old version was deleted or truncated, and the new one inserted.
	Removed Passage = iota
	// Copied means that PostgreSQL rebuilt the table, and every row kept its key.
	Copied
	// Opaque means that rows may have been copied by means that cannot be followed, such as through another table.
	Opaque
	// Renumbered means that rows may have got each other's keys.
	Renumbered
)

// Doubtful reports whether a row may live on although no version is linked to it.
func (p Passage) Doubtful() bool { return p == Opaque || p == Renumbered }

// Link is the relation between two versions.
type Link byte

// The values of Link.
const (
	Same     Link = iota // they are one row
	Returned             // they are one row, which was absent in between
	New                  // the second is another row
	Unknown              // there is no evidence either way
)

// Decide links two versions that have the same key. equal says whether all their values are equal.
func Decide(p Passage, equal bool) Link {
	switch {
	case p == Copied, p == Opaque && equal:
		return Same
	case p.Doubtful():
		return Unknown
	case equal:
		return Returned
	}
	return New
}

// Continues reports whether the versions are known to be one row.
func (l Link) Continues() bool { return l == Same || l == Returned }
