package apply

import (
	"fmt"

	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/report"
)

// This file stages the deleted large objects that the plan has saved, and keeps those that a row which is written
// refers to. They are created with the other objects, after the rows.

func (p *Program) restoresLargeObjects() bool { return p.plan.Restoration.Large.Statements != nil }

// stageLargeObjects copies the saved large objects into a temporary table, in pieces.
func (p *Program) stageLargeObjects(to sink) error {
	l := &p.plan.Restoration.Large
	if !p.restoresLargeObjects() {
		return nil
	}
	if err := to.exec(l.Statements.Create); err != nil {
		return err
	}
	return to.copy(l.Statements.Copy, l.Data())
}

// narrowLargeObjects discards the staged objects that no planned row refers to. From all their OIDs, it subtracts the
// values and array elements of each column that may hold OIDs.
func (p *Program) narrowLargeObjects() string {
	l := &p.plan.Restoration.Large
	if !p.restoresLargeObjects() {
		return ""
	}
	referred := p.steps.forWritten(func(s *step) (sql string) {
		for _, c := range s.columns(s.plannedColumns()) {
			if plan.MayHoldOIDs(new(s.oldColumn(c))) || plan.MayHoldOIDs(new(s.newColumn(c))) {
				sql += fmt.Sprintf(" EXCEPT SELECT pg_catalog.regexp_split_to_table(after%s, '[{,}]') FROM %s WHERE selected AND action <> 'd'", c.slot, s.planned)
			}
		}
		return sql
	})
	return withoutNestedLoops(fmt.Sprintf("DELETE FROM %[1]s WHERE loid::pg_catalog.text IN (SELECT loid::pg_catalog.text FROM %[1]s%s);\n", l.Statements.Table, referred))
}

// reportLargeObjects follows narrowLargeObjects, and counts the objects by their first pieces.
func (p *Program) reportLargeObjects(db database, r *report.Report) error {
	l := &p.plan.Restoration.Large
	if !p.restoresLargeObjects() {
		return nil
	}
	counts, err := db.count(l.Statements.Table, "start = 0")
	if counts[0] > 0 {
		r.Restored = append(r.Restored, fmt.Sprintf("large objects (%d)", counts[0]))
	}
	return err
}
