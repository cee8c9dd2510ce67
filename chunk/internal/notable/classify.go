package notable

import (
	"slices"

	"everpage/redo"
	"everpage/wal"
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

const pgType, pgAttribute, pgClass, pgDatabase, pgConstraint = 1247, 1249, 1259, 1262, 2606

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
	case pgClass, pgType, pgAttribute, pgConstraint, 2224, 2604, 2610: // pg_sequence, pg_attrdef, pg_index
		return relation
	}
	return definition
}

// temporaries remembers recently created temporary relations, in slots chosen by their OIDs. It is not part of the
// tracker's state: a relation that it lacks causes superfluous notes at worst, which readers drop.
type temporaries struct{ slots *[1 << 15]temporaryRelation }

type relationID struct{ db, rel pg.Oid }

type temporaryRelation struct {
	relationID
	untyped bool // it has no row type: an index, a sequence or a TOAST table
}

// created handles an insertion into pg_class, and returns the OID. A permanent relation may reuse that of a temporary one.
func (t *temporaries) created(rec *wal.Record) pg.Oid {
	rel, persistence, kind := redo.InsertedClass(rec)
	switch {
	case rel == 0:
		t.clear()
	case persistence == 't':
		*t.slot(rel) = temporaryRelation{relationID{rec.Blocks[0].DB, rel}, slices.Contains([]byte("iISt"), kind)}
	case t.slot(rel).rel == rel:
		*t.slot(rel) = temporaryRelation{}
	}
	return rel
}

func (t *temporaries) clear() { t.slots = nil }

func (t *temporaries) slot(rel pg.Oid) *temporaryRelation {
	if t.slots == nil {
		t.slots = new([1 << 15]temporaryRelation)
	}
	return &t.slots[rel%pg.Oid(len(t.slots))]
}

// lacksAny reports whether a transaction invalidates a relation that is not known to be temporary.
func (t *temporaries) lacksAny(o *redo.Completion) bool {
	return slices.ContainsFunc(o.Relations, func(rel pg.Oid) bool { return t.slot(rel).relationID != relationID{o.Database, rel} })
}

// explainTypes reports whether the relations that a transaction created and dropped can account for its writes to pg_type
// and its deletions from pg_constraint. If not, it also ran DDL on a domain.
//
// The WAL does not tell which relations were dropped. If only some of them were, the bound is therefore not exact.
func (t *temporaries) explainTypes(x *tally, class *entry, o *redo.Completion) bool {
	const typesOfTable = 2 // a row type and its array type
	var tables int64
	for _, rel := range o.Relations {
		if known := t.slot(rel); known.relationID != (relationID{o.Database, rel}) || !known.untyped {
			tables++
		}
	}
	created := typesOfTable * min(class.Inserted, tables)
	dropped := typesOfTable * min(class.Deleted, tables)
	for _, f := range x.files {
		if f.Rel == pgType && (f.Inserted > created || f.Updated > 0 || f.Deleted > dropped) {
			return false
		}
		if f.Rel == pgConstraint && f.Deleted > 0 && class.Deleted == 0 {
			return false
		}
	}
	return true
}

// classify reports whether a committed transaction ran DDL on anything but temporary tables, and how many tuples of
// user data it wrote.
func classify(x *tally, o *redo.Completion, temporary *temporaries) (ddl bool, written int64) {
	var seen [definition + 1]bool
	var class *entry
	for i := range x.files {
		f := &x.files[i]
		r := roleOf(f.Rel)
		seen[r] = true
		if r == userData {
			written += f.rows()
		} else if f.Rel == pgClass {
			class = f
		}
	}
	switch {
	case o.DropsFiles, seen[definition]:
		return true, written
	case seen[relation]:
		// A commit record lists no files of temporary relations. So if it lists none, and the relations that it
		// invalidates were all dropped or are all temporary, no permanent table changed.
		if class == nil || len(o.Relations) == 0 || !temporary.explainTypes(x, class, o) {
			return true, written
		}
		return int64(len(o.Relations)) > class.Deleted && temporary.lacksAny(o), written
	}
	return o.Invalidates && (seen[userData] || x.partial), written
}
