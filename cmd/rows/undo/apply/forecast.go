package apply

import (
	"slices"
	"strconv"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/undo/report"
)

// This file counts the conflicts, and forecasts what Options.Merge would make of them.

// forecastMerge judges the rows of a blocked run again, as Merge would, and sets Report.WithMerge. At the savepoint
// everpage_matched, the rows were matched and locked but not yet judged.
func (p *Program) forecastMerge(db database, r *report.Report) (err error) {
	if p.options.Merge {
		return nil
	}
	const withMerge = true
	if err := db.exec("ROLLBACK TO everpage_matched;\n" + block(p.findConflicts(withMerge))); err != nil {
		return err
	}
	if r.WithMerge, err = p.countConflicts(db); err == nil {
		// Unseen counts the conflicts that Merge with TrustKeys resolves. Without Merge, those are listed as updated.
		r.Unseen = r.WithMerge.Unseen
	}
	return err
}

// countConflicts sums up conflictsTable. For each column that others have overwritten, it also counts the rows in which
// that is not reverted. It suggests --add-back for such a column if the history shows it counting, and if no unique
// index, exclusion constraint or foreign key of the table reads it.
func (p *Program) countConflicts(db database) (*report.Forecast, error) {
	counts, err := db.count(conflictsTable, "merged", "NOT merged", partlyMerged, codeUnseen.isEntryCode())
	if err != nil {
		return nil, err
	}
	f := &report.Forecast{Merged: counts[0], Conflicts: counts[1], Partial: report.Partial{PartlyMerged: counts[2]}, Unseen: counts[3]}
	rows, err := session.Query(db.ctx, db.conn,
		"SELECT step, name, pg_catalog.count(*) FROM "+conflictsTable+", pg_catalog.unnest(unreverted) name GROUP BY 1, 2 ORDER BY 1, 2")
	for _, row := range rows {
		s := p.steps[slices.IndexFunc(p.steps, func(s *step) bool { return strconv.Itoa(s.id) == row[0] })]
		u := report.Unreverted{Table: s.tableName(), Column: row[1], Rows: int64(parseUint([]byte(row[2])))}
		c := s.columns(func(c column) bool { return c.name == u.Column })[0]
		constrained := slices.ContainsFunc(s.dest.constraints, func(k *constraint) bool { return s.isTableOf(k.child) && k.child.usesColumn(c) })
		// c.isCounter is set if the user has named the column already. addBackName is empty if it does not qualify.
		counts := slices.Contains(s.LikelyCounters, s.oldColumn(c).Name)
		if counts && !c.isCounter && !constrained {
			u.AddBack = s.addBackName(c)
		}
		f.Unreverted = append(f.Unreverted, u)
	}
	return f, err
}
