package apply

import (
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/undo/report"
)

// This file words the warnings about merged rows. A merge may do harm in two ways, and only the user can tell:
//
//   - It reverts some columns of a row, and keeps the later value of another one that the transactions changed too.
//   - It adds a difference back to a counter that a later transaction has corrected already.

// The arguments of these formats are the column, the number of rows, and the first of those.
const (
	keptWarning      = "the merge does not revert %s in %s, which it undoes only in part, so values may no longer agree: %s"
	addedBackWarning = "--add-back builds on later changes of %s in %s, and repeats any correction among them: %s"
)

// mergeExamples is how many rows a warning names.
const mergeExamples = 5

// warnOfMerges follows findConflicts, and returns a sentence for each column that is a risk in some merged row.
func (p *Program) warnOfMerges(db database, f report.Forecast) (warnings []string, _ error) {
	if f.Merged == 0 {
		return nil, nil
	}
	for _, s := range p.steps {
		for _, c := range s.dest.columns {
			isKept := session.Literal(c.name) + " = ANY (k.unreverted)"
			isListed := func(u report.Unreverted) bool { return u.Table == s.tableName() && u.Column == c.name }
			var risks []mergeRisk
			if !c.stamp.IsNamed() && slices.ContainsFunc(f.Unreverted, isListed) {
				risks = append(risks, mergeRisk{keptWarning, isKept})
			}
			if c.isCounter {
				risks = append(risks, mergeRisk{addedBackWarning, allOf(wasChanged(c), hasColumnBit("edited", c), "NOT "+isKept)})
			}
			for _, risk := range risks {
				rows, examples, err := s.findMerged(db, c, risk.condition)
				if err != nil {
					return nil, err
				}
				if rows > 0 {
					warnings = append(warnings, fmt.Sprintf(risk.format, s.tableName()+"."+c.name, report.CountRows(rows), examples))
				}
			}
		}
	}
	return warnings, nil
}

// mergeRisk is a warning, and the condition on a staged row s and its entry k of conflictsTable under which it applies.
type mergeRisk struct{ format, condition string }

// mergedQuery returns the first merged rows that meet a condition. Its columns are the number of all, the later
// transaction, a column's text before and after the later changes, and the key.
const mergedQuery = `SELECT s.total, coalesce(s.later, '0'), %[1]s, %[2]s, %[3]s
FROM (SELECT s.*, k.xid AS later, pg_catalog.count(*) OVER () AS total FROM ` + conflictsTable + ` k JOIN %[4]s s USING (n)
    WHERE k.step = %[5]d AND k.merged AND %[6]s ORDER BY n LIMIT %[7]d) s
LEFT JOIN %[8]s p USING (n)
LEFT JOIN LATERAL (SELECT * FROM %[9]s t WHERE t.tableoid = p.rel AND t.ctid = p.tid OFFSET 0) t ON true
ORDER BY s.n`

// findMerged counts the merged rows that meet a condition, and describes the first ones with the later change of a column:
// "id=1 (90 -> 100, transaction 760), id=2 (190 -> 200, transaction 760)".
func (s *step) findMerged(db database, c column, condition string) (count int64, examples string, _ error) {
	clipped := func(text string) string { return "coalesce(pg_catalog.left(" + text + ", 40), 'NULL')" }
	columns, key := s.identifyingColumns()
	for i := range key {
		key[i] = session.Literal(columns[i].name+"=") + "::pg_catalog.text OPERATOR(pg_catalog.||) " + clipped(key[i])
	}
	// A returning row has no present value.
	before := clipped(field("s.new")(c))
	after := fmt.Sprintf("CASE s.action WHEN 'i' THEN %s ELSE %s END", before, clipped(currentText(c)))
	rows, err := session.Query(db.ctx, db.conn, fmt.Sprintf(mergedQuery, before, after, "pg_catalog.array_to_string("+textArray(key)+", ' ')",
		s.staged, s.id, condition, mergeExamples, s.planned, s.dest.fromItem))
	if err != nil || len(rows) == 0 {
		return 0, "", err
	}
	var items []string
	for _, row := range rows {
		xid, before, after, item := row[1], row[2], row[3], row[4]
		var details []string
		if before != after {
			details = append(details, before+" -> "+after)
		}
		if xid != "0" {
			details = append(details, "transaction "+xid)
		}
		if len(details) > 0 {
			item += " (" + strings.Join(details, ", ") + ")"
		}
		items = append(items, item)
	}
	count = int64(parseUint([]byte(rows[0][0])))
	if more := count - int64(len(rows)); more > 0 {
		items = append(items, fmt.Sprintf("and %d more", more))
	}
	return count, strings.Join(items, ", "), nil
}
