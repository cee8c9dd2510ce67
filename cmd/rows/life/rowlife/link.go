package rowlife

// This file is the one place that decides whether two versions are one row. The readers of the history say what they saw:
// a passage, and whether the values are equal. They cannot make a Link themselves.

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

// Link is the relation between two versions. The zero value says nothing about them.
type Link struct{ kind linkKind }

// linkKind is ordered from the strongest link to the weakest.
type linkKind byte

const (
	undecided linkKind = iota
	same               // they are one row
	returned           // they are one row, which was absent in between
	another            // the second is another row
	unknown            // there is no evidence either way
)

// Chained links two versions of which the first tuple leads to the second: it is that tuple, points to it, or says that an
// UPDATE moved it to the partition where its key arrived.
func Chained() Link { return Link{same} }

// Untraced is the link of a version whose row may live on under any key.
func Untraced() Link { return Link{unknown} }

// Decide links two versions that have the same key. equal says whether all their values are equal.
//
//	passage      equal     different
//	Removed      returned  another
//	Copied       same      same
//	Opaque       same      unknown
//	Renumbered   unknown   unknown
func Decide(p Passage, equal bool) Link {
	switch {
	case p == Copied, p == Opaque && equal:
		return Link{same}
	case p.Doubtful():
		return Link{unknown}
	case equal:
		return Link{returned}
	}
	return Link{another}
}

// Then returns the link across two consecutive ones, which is the weaker.
func (l Link) Then(next Link) Link { return Link{max(l.kind, next.kind)} }

// Continues reports whether the versions are known to be one row.
func (l Link) Continues() bool { return l.kind == same || l.kind == returned }

// Returned reports whether they are one row that was absent in between.
func (l Link) Returned() bool { return l.kind == returned }

// Breaks reports whether the second version is, or may be, another row.
func (l Link) Breaks() bool { return l.kind == another || l.kind == unknown }

// Unknown reports whether there is no evidence either way.
func (l Link) Unknown() bool { return l.kind == unknown }
