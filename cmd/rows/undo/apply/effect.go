package apply

import (
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/undo/report"
)

// This file reads the net effect of an undo from the planned rows, after the conflicts have left them. It therefore shows
// what is really written, also for a merge or a counter. The locks are held by then, so the counts share the scan of
// addTotal, and the examples are decoded after the transaction.

// maxExampleCharacters is how much of a value is fetched, to find the place where it changes.
const maxExampleCharacters = 1 << 16

// newEffect returns an effect without tables.
func (p *Program) newEffect() rowout.Effect {
	e := rowout.Effect{Unchanged: p.plan.Unchanged, SeveralTransactions: len(p.plan.Outline.Set.Transactions) > 1}
	for _, t := range p.plan.Wrote {
		e.Changed += t.Inserted + t.Updated + t.Deleted
	}
	return e
}

// effectConditions returns the tests of planned rows whose counts addEffect needs: one for each column that updates may
// write.
func (s *step) effectConditions() (conditions []string) {
	for _, c := range s.columns(column.revertible) {
		conditions = append(conditions, allOf("action = 'u'", field("revert")(c)))
	}
	return conditions
}

// addEffect adds a step that writes rows. counts are those of effectConditions.
func (s *step) addEffect(db database, effect *rowout.Effect, total rowout.Total, counts []int64) (err error) {
	t := effect.AddTable(total.Database, total.Table, s.program.encoding)
	t.Rows = total.Inserted + total.Updated + total.Deleted
	t.EqualRows, err = s.countDuplicates(db)
	if err != nil {
		return err
	}
	warnings, err := s.warnings(db, t.Rows)
	if err != nil {
		return err
	}
	effect.Warnings = append(effect.Warnings, warnings...)
	for i, c := range s.columns(column.revertible) {
		if rows := counts[i]; rows > 0 {
			t.Columns = append(t.Columns, rowout.ColumnEffect{Name: c.name, Rows: rows})
		}
	}
	if err := s.addExamples(db, t, rowout.Insert, total.Inserted); err != nil {
		return err
	}
	if err := s.addExamples(db, t, rowout.Update, total.Updated); err != nil {
		return err
	}
	return s.addExamples(db, t, rowout.Delete, total.Deleted)
}

// The columns of examplesQuery.
const (
	exampleBefore = iota
	exampleAfter
	exampleReverted
)

// addExamples offers the first planned rows of a kind, of which there are count.
func (s *step) addExamples(db database, t *rowout.TableEffect, kind rowout.Kind, count int64) error {
	columns := s.columns(func(c column) bool { return s.exampleNeeds(kind, c) })
	if count == 0 || len(columns) == 0 {
		return nil
	}
	query := s.examplesQuery(kind, columns, min(count, rowout.ExampleRows))
	result := db.conn.ExecParams(db.ctx, query, nil, nil, nil, nil).Read()
	if result.Err != nil {
		return result.Err
	}
	for row := range slices.Chunk(result.Rows, len(columns)) {
		t.Offer(rowout.Example{Kind: kind}, func() []rowout.Cell { return s.exampleCells(kind, columns, row) })
	}
	return nil
}

func (s *step) exampleNeeds(kind rowout.Kind, c column) bool {
	switch kind {
	case rowout.Insert:
		return c.hasValueToInsert()
	case rowout.Delete:
		return c.hasNewValues()
	}
	return c.revertible() || s.identifiesRowsBy(c)
}

// examplesQuery returns a result row for each column of each example, since a select list is too short for a wide table.
//
// A value is reverted only if it is still the staged new one, so that is the value before the undo. Only a counter has to
// be read from the table.
func (s *step) examplesQuery(kind rowout.Kind, columns []column, limit int64) string {
	var values []string
	for i, c := range columns {
		before, after, reverted := field("s.new")(c), "NULL", "false"
		switch {
		case kind == rowout.Insert:
			after = field("p.after")(c)
		case kind == rowout.Update && c.revertible():
			after = field("p.after")(c)
			reverted = field("p.revert")(c)
			if c.isCounter {
				before = fmt.Sprintf("(SELECT %s FROM %s t WHERE %s)", currentText(c), s.dest.fromItem, atPlannedPlace)
			}
		}
		values = append(values, fmt.Sprintf("(%d, %s, %s, %s)", i, before, after, reverted))
	}
	action := kind[:1]
	return fmt.Sprintf(`SELECT pg_catalog.substr(v.before, 1, %[1]d), pg_catalog.substr(v.after, 1, %[1]d), v.reverted
FROM (SELECT * FROM %[2]s WHERE action = '%[3]s' LIMIT %[4]d) p,
    LATERAL (SELECT * FROM %[5]s s WHERE s.n = p.n LIMIT 1) s,
    LATERAL (VALUES %[6]s) v (nth, before, after, reverted)
ORDER BY p.n, v.nth`, maxExampleCharacters, s.planned, action, limit, s.staged, strings.Join(values, ", "))
}

// exampleCells converts the result rows of one example.
func (s *step) exampleCells(kind rowout.Kind, columns []column, results [][][]byte) (cells []rowout.Cell) {
	for i, c := range columns {
		cell := rowout.Cell{Name: c.name, Before: results[i][exampleBefore], After: results[i][exampleAfter]}
		reverted := string(results[i][exampleReverted]) == "t"
		switch {
		case kind == rowout.Insert, reverted && c.replacesDropped && c.restoredByDDL:
			cell.Role = rowout.Appears
		case kind == rowout.Delete:
			cell.Role = rowout.Disappears
		case reverted:
			cell.Role = rowout.Changes
		case s.identifiesRowsBy(c):
			cell.Role = rowout.Identifies
		default:
			continue
		}
		cells = append(cells, cell)
	}
	return cells
}

// decodeEffect converts the net effect to UTF-8. The undo may have committed, so a failure is only noted.
func decodeEffect(db database, r *report.Report) {
	decoder := rowout.NewSessionDecoder(db.ctx, db.conn)
	if err := r.NetEffect.Decode(decoder); err != nil {
		r.NetEffect.Tables = nil
		r.Notes = append(r.Notes, "could not show the net effect: "+err.Error())
	}
	for _, note := range decoder.Notes() {
		if !slices.Contains(r.Notes, note) {
			r.Notes = append(r.Notes, note)
		}
	}
}
