// Package sortorder decides whether this machine sorts text as the server did that built a copy's indexes.
//
// There are two kinds of evidence: the versions of the collations, and a trial in which both sides sort the same strings.
// Either can show a difference. Neither proves that there is none.
package sortorder

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// Verdict is the outcome of a comparison. A greater one is worse.
type Verdict int

// The verdicts.
const (
	NoDifference   Verdict = iota // none was found
	CannotTell                    // one side is unknown
	VersionsDiffer                // so the order may differ
	OrderDiffers                  // the trial proves it
)

// Differs reports whether there is evidence of a difference.
func (v Verdict) Differs() bool { return v >= VersionsDiffer }

// The providers whose order depends on the machine, as in pg_collation.collprovider. The builtin one's does not.
const (
	libc = "c"
	icu  = "i"
)

// Locale is what a library is asked to sort by.
type Locale struct {
	Provider string `json:"provider"`
	Name     string `json:"name"`
	Rules    string `json:"rules,omitempty"` // of ICU
}

// portable reports whether all machines sort alike in the locale.
func (l Locale) portable() bool {
	if l.Provider == libc {
		return l.Name == "C" || l.Name == "POSIX"
	}
	return l.Provider != icu
}

// versioned reports whether PostgreSQL knows a version for the locale (get_collation_actual_version). It has none for
// C.UTF-8, although that changed in glibc 2.35.
func (l Locale) versioned() bool {
	return !l.portable() && !strings.HasPrefix(strings.ToUpper(l.Name), "C.")
}

// canonical is equal for the spellings of one locale, such as en_US.UTF-8 and en_US.utf8.
func (l Locale) canonical() Locale {
	if l.Provider == libc {
		l.Name = strings.ToLower(strings.ReplaceAll(l.Name, "-", ""))
	}
	return l
}

func (l Locale) String() string {
	if l.Provider == icu {
		return fmt.Sprintf("ICU locale %q", l.Name)
	}
	return fmt.Sprintf("locale %q", l.Name)
}

// DefaultCollation is the OID that stands for a database's own collation (DEFAULT_COLLATION_OID).
const DefaultCollation pg.Oid = 100

// Collation is a collation as the catalogs of one database describe it.
type Collation struct {
	Database string
	OID      pg.Oid
	Name     string // qualified and quoted
	Locale   Locale
	Version  string // empty if none is recorded
	// Borrowed says that Version is that of another collation, from the time of initdb. PostgreSQL 14 records none for a
	// database.
	Borrowed bool
}

// Finding is the verdict on one collation.
type Finding struct {
	Collation
	Verdict Verdict
	Reason  string // empty for NoDifference
	local   Sample
	tables  []table // whose partition keys may use the collation; set by Examine

	// Examine sets these if the verdict differs.
	database pg.Oid
	indexes  []pg.Oid // that may have another order

	oldIndexes bool // see withOldIndexes
	unread     bool // a catalog could not be read
}

// Record is what a history knows of the order of its indexes at one position, apart from the versions in its catalogs.
type Record struct {
	Source Trial `json:"source"` // of the server that the cluster followed
	Stamp  Stamp `json:"stamp"`
}

// stamped returns the sample of the stamp, if that applies to a collation. It no longer does once the branch has been
// restored and attached, since its indexes may have been rebuilt anywhere.
func (r Record) stamped(c Collation) (Sample, bool) {
	if r.Source.Timeline > r.Stamp.Timeline || slices.Contains(r.Stamp.Unchecked, pg.Text(c.Database)) {
		return Sample{}, false
	}
	return r.Stamp.find(c.Locale)
}

// judge compares a collation with this machine's sample of its locale. There are three cases:
//
//   - A stamp covers it. That alone counts, since the indexes from before it are marked or have been rebuilt.
//   - The source has had a trial. The catalog's version counts too, since the indexes may be older than the source's
//     library. A missing or borrowed version does not, because no command can bring it up to date.
//   - There is only the catalog's version. Agreement means nothing if that is missing or borrowed.
func (r Record) judge(c Collation, local Sample) Finding {
	f := Finding{Collation: c, local: local}
	stamp, stamped := r.stamped(c)
	source, tried := r.Source.find(c.Locale)
	ownVersion := c.Version != "" && !c.Borrowed
	switch {
	case stamped:
		f.Verdict, f.Reason = compareSamples(stamp, local)
	case tried:
		f.Verdict, f.Reason = compareSamples(source, local)
		if f.Verdict == NoDifference && ownVersion {
			f.Verdict, f.Reason = compareVersions(c.Version, local)
		}
	default:
		f.Verdict, f.Reason = compareVersions(c.Version, local)
		if f.Verdict == NoDifference && !ownVersion {
			f.Verdict = CannotTell
			f.Reason = fmt.Sprintf("neither a version nor a trial of %s is recorded", c.Locale)
		}
	}
	return f
}

func compareSamples(source, local Sample) (Verdict, string) {
	if first, second, found := inversion(source.Order, local.Order); found {
		return OrderDiffers, fmt.Sprintf("%s puts %+q before %+q on the source, but after it here", local.Locale, first, second)
	}
	if source.Version == "" || local.Version == "" {
		return NoDifference, ""
	}
	return compareVersions(source.Version, local)
}

func compareVersions(source string, local Sample) (Verdict, string) {
	if source == local.Version {
		return NoDifference, ""
	}
	return VersionsDiffer, fmt.Sprintf("the collation version of %s is %s on the source, and %s here",
		local.Locale, pg.Text(cmp.Or(source, "unknown")), cmp.Or(local.Version, "unknown"))
}

// untried is the finding on a collation by which this machine could not sort.
func untried(c Collation, err error) Finding {
	return Finding{Collation: c, Verdict: CannotTell, Reason: pg.Text(fmt.Sprintf("could not try %s here: %v", c.Locale, err))}
}
