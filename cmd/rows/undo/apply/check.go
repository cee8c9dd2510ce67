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
	// oid is empty if the destination has neither the table nor a successor.
	if s.now.oid == "" {
		// The flag extends the rescue command that ends the refusal, so that it also restores the table's definition.
		return plan.Refusef("%w --definition", s.refuse("table %s has been dropped since", s.Table))
	} else if s.now.partition {
		return s.refuse("table %s has been attached as a partition since", s.Table)
	}
	for _, k := range s.now.constraints {
		// The undo checks foreign keys and deferrable constraints itself, from the batch's values. Those do not predict
		// a generated column that was added later, or whose inputs a merge combines in a new way.
		if s.recomputes(k, s.program.options.Merge) {
			return s.refuse("constraint %s is on a generated column whose new values cannot be checked", k.name)
		}
		// A temporal foreign key has PERIOD. Several parents may cover one child, which a join of keys cannot check.
		if k.temporal && (s.addsKeys(k.child) || s.removesKeys(k.parent)) {
			return s.refuse("the temporal foreign key %s cannot be checked", k.name)
		}
	}
	// succeeds reports whether the table is a successor. In that, equal rows count as back already, even without a key.
	if s.key == nil && s.Has(plan.Insert) && !s.succeeds() {
		s.program.note("table %s has no key, so a script refuses to insert its rows once it has newer ones", s.now.name)
	}
	if s.program.stale != "" && s.Has(plan.Insert) {
		s.program.note("not checked: if an undo restored these rows after the history's end and all were deleted again, they return once more")
	}
	for _, trigger := range s.now.triggers {
		s.program.note("%s of table %s is enabled ALWAYS or REPLICA, and fires for the undo", trigger, s.now.name)
	}
	if added := s.columns(func(c column) bool { return c.old < 0 && !c.generated }); len(added) > 0 && s.Has(plan.Insert) {
		s.program.note("rows that return to table %s get what the existing rows got, or else the default, in the columns that were added since: %s", s.now.name, commas(each(added, column.quoted)...))
	}
	return s.checkColumns()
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
		j := slices.IndexFunc(s.now.columns, func(c column) bool { return c.old == i || (f.Added && c.new == i) })
		switch {
		case f.Generated, !s.Updated[i] && (f.Added || !s.Has(plan.Insert)):
		case j < 0 && (f.Dropped || s.succeeds()):
			return s.refuse("table %s has no column %s for the lost values", s.now.name, f.Name)
		case j < 0:
			s.program.note("column %s of table %s has been dropped since, and is not restored", f.Name, s.now.name)
		case s.now.columns[j].generated:
			return s.refuse("column %s of table %s is generated now", s.now.columns[j].quoted(), s.now.name)
		case s.now.columns[j].typ != cmp.Or(f.OldType, f.Type):
			s.program.note("column %s of table %s was of type %s, and is of type %s now; values that fit are restored unchanged",
				f.Name, s.now.name, cmp.Or(f.OldType, f.Type), s.now.columns[j].typ)
		}
	}
	return nil
}

// noteNamesake adds a note if another table has taken the name of the one that is written.
func (s *step) noteNamesake(ctx context.Context, conn *pgconn.PgConn) error {
	if s.role != roleTarget || s.tableName() == s.Table.String() {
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
	rows, err := session.Query(ctx, conn, fmt.Sprintf(tableQuery, 0, session.Literal(t.Schema), session.Literal(t.Name)))
	return element(element(rows, 0), 0), err
}

// refuse returns the error for a table that cannot be undone exactly. Its text ends with the "everpage rescue" command
// that recovers the table as it was.
func (s *step) refuse(format string, args ...any) error {
	return s.program.plan.Refuse(s.Batch, format, args...)
}
