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
	destBeforeDDL, dest      *table        // the destination's table, before and after objects are restored
	key                      *constraint   // the unique index by which rows are found; nil if there is none
	foreignKeys              []*constraint // from and to the table, including former ones
	staged, planned, written string
	formerNameRows           []byte // its rows of namesTable, as COPY text
}

// steps are those of one program. Constraints hold before the first and after the last.
type steps []*step

// forWritten concatenates the statements of the steps whose rows are written.
func (all steps) forWritten(statements func(*step) string) string {
	return all.join((*step).isWritten, statements)
}

// forStaged is like forWritten, but includes the steps that are only parents.
func (all steps) forStaged(statements func(*step) string) string {
	return all.join((*step).hasStagedRows, statements)
}

func (all steps) join(include func(*step) bool, statements func(*step) string) string {
	var sql strings.Builder
	for _, s := range all {
		if include(s) {
			sql.WriteString(statements(s))
		}
	}
	return sql.String()
}

// newStep makes the step of a batch. Its key is the first index that identifies rows, and whose columns are neither
// newer than the old rows nor filled. The primary key comes first.
func (p *Program) newStep(id int, b *plan.Batch, found, now *table) *step {
	name := func(kind string) string { return fmt.Sprintf("pg_temp.everpage_%s_%d", kind, id) }
	s := &step{Batch: b, program: p, id: id, destBeforeDDL: found, dest: now, staged: name("staged"), planned: name("plan"), written: name("written")}
	s.bind()
	// SelectedRows counts the rows that --table selects, or all without it. assignRoles may give other steps a role later.
	if b.SelectedRows > 0 {
		s.role = roleTarget
	}
	isNewer := func(c column) bool { return !c.hasOldValues() || c.replacesDropped }
	for _, k := range now.constraints {
		if k.foreign {
			s.foreignKeys = append(s.foreignKeys, k)
		} else if k.identifiesRows && !s.hasKey() && !slices.ContainsFunc(s.columns(k.child.usesColumn), isNewer) {
			s.key = k
		}
	}
	return s
}

// hasKey reports whether rows are found by a unique index, and not by all their values.
func (s *step) hasKey() bool { return s.key != nil }

// inRowKey reports whether a column is part of that index, which must exist.
func (s *step) inRowKey(c column) bool { return s.key.child.usesColumn(c) }

func (s *step) rowKeyColumns() []column { return s.columns(s.inRowKey) }

// createsTable reports whether the destination lacks the table until the program restores it.
func (s *step) createsTable() bool { return !s.destBeforeDDL.exists() }

func (s *step) writesExistingRows() bool {
	return s.isWritten() && (s.Has(plan.Update) || s.Has(plan.Delete))
}

// hasValueToInsert reports whether a returning row gets a staged value in the column, and not its default.
// added.Initial.Known says that the history shows what existing rows got in a newer column, even if that was NULL.
func (c column) hasValueToInsert() bool {
	return (c.hasOldValues() || c.updated || c.initialValue != nil || c.added.Initial.Known) && !c.generated
}

// storedThroughout reports whether the batch has a column's values both before and after the transactions.
func (c column) storedThroughout() bool {
	return c.hasOldValues() && !c.replacesDropped && !c.generated
}

// revertible reports whether the undo's updates may assign to a column.
func (c column) revertible() bool { return c.updated && !c.generated }

// plannedColumns returns a test for whether the plan has a column's value after the undo.
//
// It has whole rows if some are inserted, if triggers may alter them, or if an update may have to delete and insert its
// row (markReinserts). Otherwise it has the changed columns, and those that checks and foreign keys need.
func (s *step) plannedColumns() func(column) bool {
	mayReinsert := slices.ContainsFunc(s.dest.constraints, s.maySwapUniqueValues) || s.anyColumn(func(c column) bool { return c.identityAlways && c.updated })
	whole := s.Has(plan.Insert) || len(s.dest.replicaTriggers) > 0 || mayReinsert
	return func(c column) bool {
		return whole || c.updated || slices.ContainsFunc(s.dest.checks, func(k *constraint) bool { return s.checksNeed(k.child, c) }) ||
			slices.ContainsFunc(s.foreignKeys, func(k *constraint) bool { return s.checksNeed(k.child, c) || s.checksNeed(k.parent, c) })
	}
}

// isReferencedKey reports whether the checks of a foreign key to the table need a column. The plan then has its value
// before the undo.
func (s *step) isReferencedKey(c column) bool {
	return slices.ContainsFunc(s.foreignKeys, func(k *constraint) bool { return s.checksNeed(k.parent, c) })
}

func (s *step) columns(keep func(column) bool) []column { return s.dest.filter(keep) }

func (s *step) anyColumn(test func(column) bool) bool {
	return slices.ContainsFunc(s.dest.columns, test)
}

func each(columns []column, expression func(column) string) []string {
	list := make([]string, len(columns))
	for i, c := range columns {
		list[i] = expression(c)
	}
	return list
}

// currentText is the output of the column's type for row t. A cast to text would differ for some types. Unlike IS NULL, the
// test is false for a composite value whose fields are NULL.
func currentText(c column) string {
	if c.textDependsOnSearchPath() {
		return currentTextBy(printFunction, c)
	}
	return currentTextBy("pg_catalog.concat", c)
}

func currentTextBy(function string, c column) string {
	return fmt.Sprintf(`(CASE WHEN t.%[1]s IS DISTINCT FROM NULL THEN %[2]s(t.%[1]s) END COLLATE pg_catalog."C")`, c.quoted(), function)
}

// stillHasNewValue tests whether a column of row t still has the value that the transactions left.
func stillHasNewValue(c column) string {
	return currentText(c) + " IS NOT DISTINCT FROM " + field("s.new")(c)
}

// wasChanged tests whether the transactions changed a column of row s.
func wasChanged(c column) string { return hasColumnBit("changed", c) }

// hasColumnBit tests a column's bit in one of the bit strings of row s: changed, written or stuck.
func hasColumnBit(mask string, c column) string {
	return fmt.Sprintf("coalesce(pg_catalog.get_bit(s.%s, %d) = 1, false)", mask, c.index)
}

func (s *step) tableName() string {
	return pgcatalog.RelName{Schema: s.dest.schema, Relation: s.dest.relation}.String()
}

// elementOrZero returns list[i], or the zero value if there is none.
func elementOrZero[T any](list []T, i int) (value T) {
	if i >= 0 && i < len(list) {
		value = list[i]
	}
	return value
}
