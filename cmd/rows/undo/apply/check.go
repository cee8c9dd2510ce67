package apply

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/plan"
)

// This file refuses the tables that cannot be written exactly, whatever their rows are, and notes what the user should
// know about the others.

// check fails if a table cannot be written exactly, and notes what the user should know about it.
func (s *step) check() error {
	if !s.dest.exists() {
		// The flag extends the rescue command that ends the refusal, so that it also restores the table's definition.
		return plan.Refusef("%w --definition", s.refuse("table %s has been dropped since", s.Table))
	} else if s.dest.isPartition {
		return s.refuse("table %s has been attached as a partition since", s.Table)
	}
	for _, k := range s.dest.constraints {
		if s.hasUnpredictableGeneratedKey(k) {
			return s.refuse("constraint %s is on a generated column whose new values cannot be checked", k.name)
		}
		// A temporal foreign key has PERIOD. Several parents may cover one child, which a join of keys cannot check.
		if k.temporal && (s.addsKeys(k.child) || s.removesKeys(k.parent)) {
			return s.refuse("the temporal foreign key %s cannot be checked", k.name)
		}
	}
	// In a successor, equal rows count as back already, even without a key.
	if !s.hasKey() && s.Has(plan.Insert) && !s.isSuccessorTable() {
		s.program.note("table %s has no key, so a script refuses to insert its rows once it has newer ones", s.dest.name)
	}
	if s.program.historyIsStale() && s.Has(plan.Insert) {
		s.program.note("not checked: if an undo without a replication origin restored these rows after the history's end " +
			"and all were deleted again, they return once more")
	}
	for _, trigger := range s.dest.replicaTriggers {
		s.program.note("%s of table %s is enabled ALWAYS or REPLICA, and fires for the undo", trigger, s.dest.name)
	}
	if added := s.columns(func(c column) bool { return !c.hasOldValues() && !c.generated }); len(added) > 0 && s.Has(plan.Insert) {
		s.program.note("rows that return to table %s get what the existing rows got, or else the default, in the columns that were added since: %s", s.dest.name, commas(each(added, column.quoted)...))
	}
	return s.checkColumns()
}

// hasUnpredictableGeneratedKey reports whether updates may change a generated column of a constraint that the undo has
// to check, although the batch shows no change of it: the column was added later, or a merge gives its inputs a new
// combination.
func (s *step) hasUnpredictableGeneratedKey(k *constraint) bool {
	checkedByUndo := k.foreign || k.deferrable // PostgreSQL itself checks the others
	return checkedByUndo && s.Has(plan.Update) && s.anyColumn(func(c column) bool {
		usedBy := func(d side) bool { return s.isTableOf(d) && d.usesColumn(c) }
		unpredictable := c.generated && !c.updated && (s.program.options.Merge || !c.hasOldValues())
		return unpredictable && (usedBy(k.child) || usedBy(k.parent))
	})
}

// checkColumns fails if lost values have no place in the table, and notes those that later DDL has made obsolete.
//
// f is a column of the batch, and j the index of the destination's column for it. A column is ignored if it is
// generated, or if neither an update nor a returning row has an old value for it.
//
// f.Added and f.Dropped refer to the DDL of the transactions, and f.OldType is set if they changed the type. A missing
// column is a refusal if they dropped it or the table is a successor. Otherwise later work dropped it, which stays.
func (s *step) checkColumns() error {
	for i, f := range s.Table.Columns {
		j := slices.IndexFunc(s.dest.columns, func(c column) bool { return c.oldIndex == i || (f.Added && c.newIndex == i) })
		isMissing := j < 0
		switch {
		case f.Generated, !s.Updated[i] && (f.Added || !s.Has(plan.Insert)):
		case isMissing && (f.Dropped || s.isSuccessorTable()):
			return s.refuse("table %s has no column %s for the lost values", s.dest.name, f.Name)
		case isMissing:
			s.program.note("column %s of table %s has been dropped since, and is not restored", f.Name, s.dest.name)
		case s.dest.columns[j].generated:
			return s.refuse("column %s of table %s is generated now", s.dest.columns[j].quoted(), s.dest.name)
		case s.dest.columns[j].typ != cmp.Or(f.OldType, f.Type):
			s.program.note("column %s of table %s was of type %s, and is of type %s now; values that fit are restored unchanged",
				f.Name, s.dest.name, cmp.Or(f.OldType, f.Type), s.dest.columns[j].typ)
		}
	}
	return nil
}

// noteNamesake adds a note if another table has taken the name of the one that is written.
func (s *step) noteNamesake(ctx context.Context, conn *pgconn.PgConn) error {
	if !s.isWritten() || s.tableName() == s.Table.String() {
		return nil
	}
	oid, err := namesake(ctx, conn, s.Table)
	if oid != "" {
		s.program.note("table %s has been renamed to %s, which the undo writes; "+
			"the table that is now named %[1]s is another one, and does not get these changes; "+
			`"everpage rescue" with --append and --as can add deleted rows to it`, s.Table, s.tableName())
	}
	return err
}

// namesake returns the OID of the table that now has a table's former name, or "".
func namesake(ctx context.Context, conn *pgconn.PgConn, t *rowchange.Table) (string, error) {
	const noOID = 0
	rows, err := session.Query(ctx, conn, fmt.Sprintf(tableQuery, noOID, session.Literal(t.Schema), session.Literal(t.Name)))
	return elementOrZero(elementOrZero(rows, 0), 0), err
}

// refuse returns the error for a table that cannot be undone exactly. Its text ends with the "everpage rescue" command
// that recovers the table as it was.
func (s *step) refuse(format string, args ...any) error {
	return s.program.plan.Refuse(s.Batch, format, args...)
}
