package apply

import (
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/rows/undo/plan"
	"everpage/pageapi/pgcatalog"
)

// This file defines a step, and the expressions for its columns that several files use.

// step generates the PL/pgSQL statements that undo one batch. They use three temporary tables:
//
//   - staged has the batch: for column 3, the text before (old3, if it changed) and after (new3) the transactions.
//     A row with a refusal is a conflict, whatever the table holds.
//   - planned has the rows to write: where they are, whether to revert column 3 (revert3), and its text now (before3) and
//     after the undo (after3). Besides Insert, Update and Delete its action may be 'r', for a row that is
//     updated by deleting and inserting it, or 'k', for a deleted row that has returned with the same values.
//   - written has the place and a digest of each row that was written.
//
// Most statements run under the database's search path, after pg_catalog. They therefore qualify function names, and
// use unqualified operators only where pg_catalog has an exact match. See settings.go.
type step struct {
	*plan.Batch
	program                  *Program
	id                       int // in conflictsTable, and in the names of its temporary tables
	role                     role
	found, now               *table        // before and after objects are restored
	key                      *constraint   // the unique index by which rows are found; nil if there is none
	foreignKeys              []*constraint // from and to the table, including former ones
	staged, planned, written string
	names                    []byte // its rows of namesTable, as COPY text
}

// steps are those of one program. Constraints hold before the first and after the last.
type steps []*step

// join concatenates the statements of the steps that have at least the given role. roleParent includes the targets.
func (all steps) join(least role, statements func(*step) string) string {
	var sql strings.Builder
	for _, s := range all {
		if s.role >= least {
			sql.WriteString(statements(s))
		}
	}
	return sql.String()
}

// newStep makes the step of a batch. Its key is the first index that identifies rows, and whose columns are neither
// newer than the old rows nor filled. The primary key comes first.
func (p *Program) newStep(id int, b *plan.Batch, found, now *table) *step {
	name := func(kind string) string { return fmt.Sprintf("pg_temp.everpage_%s_%d", kind, id) }
	s := &step{Batch: b, program: p, id: id, found: found, now: now, staged: name("staged"), planned: name("plan"), written: name("written")}
	s.bind()
	// Selected counts the rows that --table selects, or all without it. assignRoles may give other steps a role later.
	if b.SelectedRows > 0 {
		s.role = roleTarget
	}
	for _, k := range now.constraints {
		if k.foreign {
			s.foreignKeys = append(s.foreignKeys, k)
		} else if k.identifies && s.key == nil && !slices.ContainsFunc(s.columns(k.child.covers), func(c column) bool { return c.old < 0 || c.filled }) {
			s.key = k
		}
	}
	return s
}

// inserted reports whether a returning row gets a staged value in the column, and not its default. added.Initial.Known
// says that the history shows what existing rows got in a newer column, even if that was NULL.
func (c column) inserted() bool {
	return (c.old >= 0 || c.touched || c.missing != nil || c.added.Initial.Known) && !c.generated
}

// stable reports whether the batch has a column's values both before and after the transactions.
func (c column) stable() bool { return c.old >= 0 && !c.filled && !c.generated }

// reverted reports whether the undo's updates may assign to a column.
func (c column) reverted() bool { return c.touched && !c.generated }

// carried returns a test for whether the plan has a column's value after the undo.
//
// It has whole rows if some are inserted, if triggers may alter them, or if an update may have to delete and insert its
// row (markReplaced). Otherwise it has the changed columns, and those that checks and foreign keys need.
func (s *step) carried() func(column) bool {
	// UPDATE can neither exchange unique values (maySwap), nor set a column that is GENERATED ALWAYS AS IDENTITY
	// (always).
	whole := s.Has(plan.Insert) || len(s.now.triggers) > 0 || slices.ContainsFunc(s.now.constraints, s.maySwap) ||
		slices.ContainsFunc(s.now.columns, func(c column) bool { return c.always && c.touched })
	return func(c column) bool {
		return whole || c.touched || slices.ContainsFunc(s.now.checks, func(k *constraint) bool { return s.needs(k.child, c) }) ||
			slices.ContainsFunc(s.foreignKeys, func(k *constraint) bool { return s.needs(k.child, c) || s.needs(k.parent, c) })
	}
}

// referenced reports whether the checks of a foreign key to the table need a column. The plan then has its value before
// the undo.
func (s *step) referenced(c column) bool {
	return slices.ContainsFunc(s.foreignKeys, func(k *constraint) bool { return s.needs(k.parent, c) })
}

func (s *step) columns(keep func(column) bool) []column { return s.now.filter(keep) }

func each(columns []column, expression func(column) string) []string {
	list := make([]string, len(columns))
	for i, c := range columns {
		list[i] = expression(c)
	}
	return list
}

// printed is the output of the column's type for row t. A cast to text would differ for some types. Unlike IS NULL, the
// test is false for a composite value whose fields are NULL.
func printed(c column) string {
	// The text of a type such as regclass depends on the search path, which printFunction fixes.
	if c.qualified() {
		return printedBy(printFunction, c)
	}
	return printedBy("pg_catalog.concat", c)
}

func printedBy(function string, c column) string {
	return fmt.Sprintf(`(CASE WHEN t.%[1]s IS DISTINCT FROM NULL THEN %[2]s(t.%[1]s) END COLLATE pg_catalog."C")`, c.quoted(), function)
}

// unchanged tests whether a column of row t still has the value that the transactions left.
func unchanged(c column) string { return printed(c) + " IS NOT DISTINCT FROM " + field("s.new")(c) }

// changed tests whether the transactions changed a column of row s.
func changed(c column) string { return marked("changed", c) }

// marked tests a column's bit in one of the bit strings of row s: changed, written or stuck.
func marked(mask string, c column) string {
	return fmt.Sprintf("coalesce(pg_catalog.get_bit(s.%s, %d) = 1, false)", mask, c.index)
}

func (s *step) tableName() string {
	return pgcatalog.RelName{Schema: s.now.schema, Relation: s.now.relation}.String()
}

// element returns list[i], or the zero value if there is none.
func element[T any](list []T, i int) (value T) {
	if i >= 0 && i < len(list) {
		value = list[i]
	}
	return value
}
