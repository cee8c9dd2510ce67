package notable

import (
	"everpage/redo"
	"everpage/wal/pg"
)

// role is what a write to a file says about its transaction.
type role int

const (
	userData   role = iota
	statistics      // ANALYZE writes it
	dependency      // it accompanies other changes, including those of large objects
	relation        // temporary tables have rows in it, too
	definition      // any other catalog
)

const pgClass = 1259

// roleOf knows a catalog by its file number, which is its OID until VACUUM FULL rewrites it. A rewritten catalog counts
// as user data. That causes superfluous notes, which readers drop when they resolve the names.
func roleOf(file pg.Oid) role {
	if file >= pg.FirstNormalOid {
		return userData
	}
	switch file {
	case 2613, 2995: // pg_largeobject, pg_largeobject_metadata
		return userData
	case 2619, 2840, 3429, 3430: // pg_statistic, pg_statistic_ext_data, and their TOAST tables
		return statistics
	case 1214, 2608: // pg_shdepend, pg_depend
		return dependency
	case pgClass, 1247, 1249, 2224, 2604, 2606, 2610: // pg_type, pg_attribute, pg_sequence, pg_attrdef, pg_constraint, pg_index
		return relation
	}
	return definition
}

// classify reports whether a committed transaction ran DDL, other than creating and dropping temporary tables, and how
// many tuples of user data it wrote.
func classify(x *tally, o *redo.Completion) (ddl bool, written int64) {
	var seen [definition + 1]bool
	dropped := 0
	for i := range x.files {
		f := &x.files[i]
		r := roleOf(f.Rel)
		seen[r] = true
		if r == userData {
			written += f.Inserted + f.Updated + f.Deleted
		} else if f.Rel == pgClass {
			dropped += int(f.Deleted)
		}
	}
	switch {
	case o.DropsFiles, seen[definition]:
		return true, written
	case seen[relation]:
		// A commit record lists no files of temporary relations. So if it lists none, and every relation that it
		// invalidates was dropped or was created as a temporary one, no permanent table changed.
		temporary := max(x.temporary, dropped)
		return temporary == 0 || len(o.Relations) > temporary, written
	}
	return o.Invalidates && (seen[userData] || x.partial), written
}
