package apply

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/undo/blocking"
	"everpage/cmd/rows/undo/report"
)

// This file counts the conflicts of a run. If they block it, the same rows are judged again as a merge, and as one that
// adds the differences of likely counters back. That takes neither another plan nor a clone, and writes no row.

// Variant is how the rows of a run are judged under some options.
type Variant struct {
	report.Forecast
	Merge   bool     // it merges rows
	AddBack []string // the counters that it adds to plan.Options.AddBack
	Rows    int64    // those that are written if the conflicts are skipped
	// Obstacle is the error with which it would fail before it writes, even if the conflicts are skipped.
	Obstacle error

	// For JudgeTransactions.
	counters  []blocking.Key
	equalRows int64                  // the conflicts of deleted rows that are back, in a table without a key
	judged    map[*step][]judgedRows // nil without conflicts, or if there is only one transaction to charge them to
}

// Variants returns what the last run has found with its own options. If that was blocked, other variants may follow. Each
// improves on the one before it.
func (p *Program) Variants() []*Variant { return p.variants }

// improvesOn reports whether a variant has fewer conflicts than another, or else fewer rows that are merged in part.
func (v *Variant) improvesOn(other *Variant) bool {
	if v.Conflicts != other.Conflicts {
		return v.Conflicts < other.Conflicts
	}
	return v.PartlyMerged < other.PartlyMerged
}

// forecastVariants follows the judgment of a blocked run. It adds the other variants, and sets Report.WithMerge. At the
// savepoint everpage_matched, the rows were matched and locked but not yet judged.
func (p *Program) forecastVariants(db database, r *report.Report, doubts func() string) error {
	merged := p.variants[0]
	if err := merged.findObstacle(db, doubts()); err != nil {
		return err
	}
	if p.options.merging() != mergeAll {
		var err error
		if merged, err = p.judgeAgain(db, "", doubts); err != nil {
			return err
		}
	}
	if !p.options.Merge {
		forecast := merged.Forecast
		r.WithMerge = &forecast
		// Unseen counts the conflicts that Merge with TrustKeys resolves. Without Merge, those are listed as updated.
		r.Unseen = merged.Unseen
	}
	counters := merged.Counters()
	// A version number alone would only turn conflicts into rows in which nothing else is reverted.
	if len(counters) == 0 || p.cannotMark || (merged.Conflicts > 0 && !merged.LeavesCounts()) {
		return nil
	}
	return p.forecastAddBack(db, counters, doubts)
}

// forecastAddBack judges the rows as if the user had named more counters. Their steps are matched again, since the sums
// may violate a check. A plan for these counters would also add back their stuck changes, so those do not count here.
func (p *Program) forecastAddBack(db database, names []string, doubts func() string) error {
	var match string
	for _, s := range p.steps {
		isNamed := func(c column) bool { return slices.Contains(names, s.addBackName(c)) }
		counters := s.columns(isNamed)
		if len(counters) == 0 {
			continue
		}
		s.setCounters(counters, true)
		defer s.setCounters(counters, false)
		others := s.mask(func(c column) bool { return !isNamed(c) })
		none := s.mask(func(column) bool { return false })
		match += fmt.Sprintf("UPDATE %s SET stuck = nullif(stuck & B'%s', B'%s') WHERE stuck IS NOT NULL;\n", s.staged, others, none)
		match += s.matchAgain()
	}
	variant, err := p.judgeAgain(db, match, doubts)
	if err != nil {
		return err
	}
	variant.AddBack = names
	return nil
}

func (s *step) setCounters(columns []column, isCounter bool) {
	for _, c := range columns {
		s.dest.columns[c.index].isCounter = isCounter
	}
}

// judgeAgain runs some statements on the matched rows, and judges them as a merge. The result joins the variants if it
// improves on them.
func (p *Program) judgeAgain(db database, statements string, doubts func() string) (*Variant, error) {
	if err := db.exec("ROLLBACK TO everpage_matched;\n" + block(statements+p.findConflicts(mergeAll))); err != nil {
		return nil, err
	}
	const merge = true
	variant, err := p.readVariant(db, merge)
	if err != nil {
		return nil, err
	}
	if !variant.improvesOn(p.variants[len(p.variants)-1]) {
		return variant, nil
	}
	p.variants = append(p.variants, variant)
	return variant, variant.findObstacle(db, doubts())
}

// findObstacle runs the checks that precede the writes, and sets Obstacle if they fail.
func (v *Variant) findObstacle(db database, doubts string) error {
	err := db.exec("SAVEPOINT everpage_checked;\n" + block(doubts+checkSettings))
	failure, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || slices.Contains(contentionStates, failure.Code) {
		return err
	}
	v.Obstacle = err
	return db.exec("ROLLBACK TO everpage_checked")
}

// completeVariants follows the end of the run's transaction. It explains the obstacles, and converts texts to UTF-8.
func (p *Program) completeVariants(ctx context.Context, conn *pgconn.PgConn) {
	display := func(text string) string { return session.Display(ctx, conn, text) }
	for _, v := range p.variants {
		v.Obstacle = p.explain(ctx, conn, v.Obstacle)
		v.Partial = v.Partial.Converted(display)
		for i, name := range v.AddBack {
			v.AddBack[i] = display(name)
		}
	}
}

// readVariant follows findConflicts, and sums up conflictsTable and the planned rows.
func (p *Program) readVariant(db database, merge bool) (*Variant, error) {
	counts, err := db.count(conflictsTable, "merged", "NOT merged", partlyMerged, codeUnseen.isEntryCode())
	if err != nil {
		return nil, err
	}
	v := &Variant{Merge: merge, counters: p.steps.counterKeys()}
	v.Merged, v.Conflicts, v.PartlyMerged, v.Unseen = counts[0], counts[1], counts[2], counts[3]
	if v.Unreverted, err = p.countUnreverted(db); err != nil {
		return nil, err
	}
	if v.MergeWarnings, err = p.warnOfMerges(db, v.Forecast); err != nil {
		return nil, err
	}
	for _, s := range p.steps {
		if !s.isWritten() {
			continue
		}
		written, err := db.count(s.planned, isNotAlreadyBack)
		if err != nil {
			return nil, err
		}
		v.Rows += written[0]
		equal, err := s.countDuplicates(db)
		if err != nil {
			return nil, err
		}
		v.equalRows += equal
	}
	if v.Conflicts > 0 && len(p.plan.Outline.Set.Transactions) > 1 {
		v.judged, err = p.readJudgedRows(db)
	}
	return v, err
}

// countUnreverted counts for each column that others have overwritten the rows in which it is not reverted. It suggests
// --add-back for such a column if the history shows it counting, and if no unique index, exclusion constraint or foreign
// key of the table reads it.
func (p *Program) countUnreverted(db database) (list []report.Unreverted, _ error) {
	rows, err := session.Query(db.ctx, db.conn,
		"SELECT step, name, pg_catalog.count(*) FROM "+conflictsTable+", pg_catalog.unnest(unreverted) name GROUP BY 1, 2 ORDER BY 1, 2")
	if err != nil {
		return nil, err
	}
	for _, row := range rows {
		s := p.steps[slices.IndexFunc(p.steps, func(s *step) bool { return strconv.Itoa(s.id) == row[0] })]
		c := s.columns(func(c column) bool { return c.name == row[1] })[0]
		u := report.Unreverted{Table: s.tableName(), Column: c.name, Rows: int64(parseUint([]byte(row[2]))), Stamp: c.stamp.IsNamed()}
		constrained := slices.ContainsFunc(s.dest.constraints, func(k *constraint) bool { return s.isTableOf(k.child) && k.child.usesColumn(c) })
		// c.isCounter is set if the user has named the column already. addBackName is empty if it does not qualify.
		counts := slices.Contains(s.LikelyCounters, s.oldColumn(c).Name)
		if counts && !c.isCounter && !constrained {
			u.AddBack = s.addBackName(c)
		}
		list = append(list, u)
	}
	return list, nil
}
