package changelist

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/incident/episode"
	"everpage/cmd/rows/schema/migration"
	"everpage/cmd/rows/undo/plan"
	"everpage/pageapi/pgcatalog"
)

// This file translates described transactions into the shapes that package episode compares. A shape is a list of
// effects, each a verb on an object. Objects whose writes are precedents for each other share a family: the partitions
// of a table do, and so do names that differ only in a date or a long number. The verbs of DDL are ordered by their
// harm.

// serialNumber matches the dates and counters in the names of partitions and staging tables.
var serialNumber = regexp.MustCompile(`\d{3,}([_-]?[mdw]?\d+)*`)

// parentOf returns the full name of a partition's table, or else of the relation itself.
func parentOf(n *pgcatalog.Named) string {
	if n.Partition {
		return n.Of
	}
	return n.String()
}

// familyOf returns the family of a full name. For example, import_2024_05 becomes import_*.
func familyOf(name string) string { return serialNumber.ReplaceAllString(name, "*") }

// isMigrationTable reports whether a family is the table in which a migration tool records what it has applied.
func isMigrationTable(family string) bool {
	return migration.IsTable(strings.Trim(family[strings.LastIndex(family, ".")+1:], `"`))
}

// remember keeps what the shape needs to know of a relation.
func (t *Transaction) remember(n *pgcatalog.Named) {
	if t.relations == nil {
		t.relations = map[string]*pgcatalog.Named{}
	}
	t.relations[FullName(n.Database, nameOf(n))] = n
}

func (t *Transaction) effect(database, table string, verb episode.Verb, rows int64) episode.Effect {
	object := FullName(database, table)
	parent := object
	if n := t.relations[object]; n != nil {
		parent = parentOf(n)
	}
	return episode.Effect{Activity: episode.Activity{Database: database, Family: familyOf(parent), Verb: verb}, Object: object, Rows: rows}
}

func (s Status) standing() episode.Standing {
	switch {
	case len(s.Undoes) > 0:
		return episode.Undo
	case s.State == Undone:
		return episode.Undone
	}
	return episode.InEffect
}

// shape returns the transaction with an effect for each event, followed by one for each table and kind of write.
func (t *Transaction) shape() *episode.Transaction {
	s := &episode.Transaction{XID: t.XID, Standing: t.standing(), First: cmp.Or(t.first, t.Before), Start: t.Before, End: t.Commit, Time: t.Time}
	// The other changes of the catalogs go without saying beside a dropped relation. catalogHarm is the result of
	// harmOf, or zero, which is below Alter, if that was not called.
	implied := t.catalogHarm
	if slices.ContainsFunc(t.Events, func(e Event) bool { return e.Kind == string(rowchange.Dropped) }) {
		implied = episode.Alter
	}
	for _, e := range t.Events {
		effect := t.effect(e.Database, e.Table, verbOf(e, max(implied, episode.Alter)), e.rows)
		if e.Object == "database" {
			effect.Object = e.Database
		}
		// To drop partitions or one column routinely is no precedent for the table, or for another column.
		if n := t.relations[effect.Object]; n != nil && n.Partition {
			effect.Family = "partitions of " + effect.Family
		}
		effect.Family += e.ColumnList()
		s.Effects = append(s.Effects, effect)
	}
	for _, c := range t.Tables {
		for verb, rows := range []int64{episode.Insert: c.Inserted, episode.Update: c.Updated, episode.Delete: c.Deleted} {
			if rows > 0 {
				s.Effects = append(s.Effects, t.effect(c.Database, c.Table, episode.Verb(verb), rows))
			}
		}
	}
	// An undo builds a dropped database under such a name, partly in transactions that cannot carry its mark.
	s.Effects = slices.DeleteFunc(s.Effects, func(e episode.Effect) bool { return strings.HasPrefix(e.Database, plan.InterimPrefix) })
	return s
}

// verbOf classifies an event. One that does not tell what changed gets the verb that the writes to the catalogs imply.
// e.Object is the kind of object. It is empty in the list of one table.
func verbOf(e Event, implied episode.Verb) episode.Verb {
	has := func(kind rowchange.ColumnEventKind) bool {
		return slices.ContainsFunc(e.Columns, func(c rowchange.ColumnEvent) bool { return c.Kind == kind })
	}
	switch kind := rowchange.EventKind(e.Kind); {
	case kind == rowchange.Created:
		return episode.Create
	case kind == rowchange.Truncated:
		return episode.Truncate
	case kind == rowchange.Dropped && e.Object == "database":
		return episode.DropDatabase
	case strings.HasSuffix(e.Object, "index") && strings.Contains(e.Table, "_ccold"): // of REINDEX CONCURRENTLY
		return episode.Alter
	case kind == rowchange.Dropped && strings.HasSuffix(e.Object, "index"):
		return episode.DropMinor
	case kind == rowchange.Dropped && e.Object != "" && !strings.HasSuffix(e.Object, "table"): // such as a view
		return episode.Redefine
	case kind == rowchange.Dropped, has(rowchange.ColumnDropped):
		return episode.Drop
	case kind == rowchange.Rewritten && has(rowchange.ColumnRetyped):
		return episode.Retype
	case kind == rowchange.Rewritten, strings.HasSuffix(e.Object, "index"):
		return episode.Alter
	}
	return implied
}

// harmOf tells from the writes to the catalogs whether a transaction may have dropped or replaced a definition. Only an
// outline, which is far more expensive, can confirm that.
//
// It returns Alter for no harm, DropMinor for a dropped constraint, and otherwise Redefine. hasRelations says whether
// the transaction has an event for a relation. Temporary relations have none, even if the note lists them.
func harmOf(written []catalogWrite, hasRelations bool) episode.Verb {
	harm := episode.Alter
	for _, w := range written {
		dropped := w.Deleted > w.Inserted || (w.Deleted > 0 && !hasRelations) // a rewrite inserts and deletes a row type
		switch w.Relation {
		case "pg_proc", "pg_trigger", "pg_policy", "pg_rewrite", "pg_attrdef":
			if w.Deleted > 0 || w.Updated > 0 {
				harm = episode.Redefine
			}
		case "pg_type", "pg_namespace", "pg_extension":
			if dropped || (w.Updated > 0 && !hasRelations) { // an update may revoke a privilege
				harm = episode.Redefine
			}
		case "pg_database", "pg_default_acl", "pg_foreign_server", "pg_foreign_data_wrapper":
			if w.Updated > 0 { // likewise
				harm = episode.Redefine
			}
		case "pg_class", "pg_attribute": // row security and privileges are stored there alone
			if len(written) == 1 {
				harm = episode.Redefine
			}
		case "pg_constraint":
			if dropped {
				harm = max(harm, episode.DropMinor)
			}
		}
	}
	return harm
}
