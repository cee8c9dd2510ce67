package apply

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/undo/report"
)

// This file runs a Program over a connection, as a rehearsal or for good. Unlike a script, a run can consult the
// history and fill a report between its statements.

// purpose says how far a run goes.
type purpose int

const (
	toRehearse purpose = iota // on a clone: it writes and rolls back
	toForecast                // at the destination: it finds the conflicts and rolls back
	toCommit                  // at the destination: it writes and commits
)

// Stale returns Options.Stale, or what the last run has found out to that effect.
func (p *Program) Stale() string { return p.staleReason }

// Forecast is like Apply, but rolls back before it writes a row.
func (p *Program) Forecast(ctx context.Context, conn *pgconn.PgConn) (*report.Report, error) {
	return p.run(ctx, conn, toForecast)
}

// Rehearse runs the program and rolls it back.
func (p *Program) Rehearse(ctx context.Context, conn *pgconn.PgConn) (*report.Report, error) {
	return p.run(ctx, conn, toRehearse)
}

// Apply runs the program, and commits unless the report is Blocked. After an error the caller must roll back.
func (p *Program) Apply(ctx context.Context, conn *pgconn.PgConn) (*report.Report, error) {
	if err := p.confirmServer(ctx, conn); err != nil {
		return nil, err
	}

	// An interrupted Rebuild may have left its unfinished database behind.
	if p.plan.Outline.DroppedDatabase != nil {
		if err := removeLeftover(database{ctx, conn}, p.plan.Outline.DroppedDatabase); err != nil {
			return nil, err
		}
	}
	return p.run(ctx, conn, toCommit)
}

// run executes the program, ends its transaction, and completes the report.
func (p *Program) run(ctx context.Context, conn *pgconn.PgConn, why purpose) (_ *report.Report, err error) {
	r := p.newReport()
	defer func() {
		if err != nil {
			r.Close()
		}
	}()
	if !p.nothingToRun() {
		db := database{ctx, conn}
		if err := p.execute(db, r, why); err != nil {
			return nil, fmt.Errorf("nothing was written: %w", p.explain(ctx, conn, err))
		}
		if !p.commits(r, why) {
			if err := db.exec("ROLLBACK"); err != nil {
				return nil, fmt.Errorf("nothing was written: %w", explain(ctx, conn, err))
			}
		} else if r.UndoXID, err = db.commit(); err != nil {
			return nil, err
		}
	}
	p.completeVariants(ctx, conn)
	p.noteUnwritten(r)
	// A script that is written after this run repeats these.
	p.omissions = r.Omissions()
	p.warnings = r.Warnings()
	r.Convert(func(text string) string { return session.Display(ctx, conn, text) })
	decodeEffect(database{ctx, conn}, r)
	return r, nil
}

// commits reports whether a run commits. That must be its purpose, no conflict may block it, and it must have an effect:
// on rows, objects or sequences, or by recording what it relies on.
func (p *Program) commits(r *report.Report, why purpose) bool {
	if why != toCommit || r.Blocked() {
		return false
	}
	return r.Writes() || p.advancedSequence || p.recordsReliance(r)
}

func noDoubts() string { return "" }

// execute runs the program up to its end, or up to the conflicts that stop it.
//
// The rows are staged once. The rest is an attempt, which may be repeated and so begins the report anew. If the history
// cannot account for the writes since the plan, doubts returns the statements that fail where those could matter. The
// savepoint everpage_matched lets a blocked run judge the same rows again with other options (forecast.go).
func (p *Program) execute(db database, r *report.Report, why purpose) error {
	if err := p.load(db, p.begin()); err != nil {
		return err
	}
	unlocked, _ := p.setUp()
	if err := db.exec(block(unlocked)); err != nil {
		return err
	}
	// An undo of other transactions in these tables since the plan may rely on what this one reverts, or the reverse.
	if why == toCommit {
		if err := p.refuseOtherUndos(db); err != nil {
			return err
		}
	}
	return db.attempt(p.tableLocks(), func() error {
		// The statements are made anew, since accountForNewWrites may have replaced the former foreign keys in an
		// earlier attempt.
		_, locked := p.setUp()
		if err := db.exec(block(locked)); err != nil {
			return err
		}
		doubts := noDoubts
		if why != toRehearse { // no other session writes on the clone of a rehearsal
			accounted, err := p.accountForNewWrites(db)
			if err != nil {
				return err
			}
			if !accounted {
				doubts = p.refuseUnaccountedWrites
				p.noteOtherConditions()
			}
		}
		// Forget what earlier attempts found.
		p.outcome = outcome{rehearsedOrphans: p.rehearsedOrphans}
		r.Close()
		*r = *p.newReport()
		if err := db.exec("SAVEPOINT everpage_matched;\n" + block(p.findConflicts(p.options.merging()))); err != nil {
			return err
		}
		if err := p.reportPlans(db, r); err != nil {
			return err
		}
		// Blocked says that there are conflicts, and that they are not skipped.
		if r.Blocked() {
			var err error
			if p.missingParentKeys, err = p.readOrphanKeys(db); err != nil {
				return err
			}
			return p.forecastVariants(db, r, doubts)
		}
		if why == toForecast {
			return db.exec(block(doubts() + checkSettings))
		}
		if why == toRehearse {
			// Count the rows that return without a parent under NOT VALID keys. More in a later run suggest a deleted parent.
			orphans, err := session.Query(db.ctx, db.conn, "SELECT "+p.steps.countOrphans())
			if err != nil {
				return err
			}
			p.rehearsedOrphans = int64(parseUint([]byte(orphans[0][0])))
		}
		if err := db.exec("RELEASE everpage_matched;\n" + block(doubts()+p.write())); err != nil {
			return err
		}
		if err := p.reportWrites(db, r); err != nil {
			return err
		}
		if p.commits(r, why) {
			if err := p.leaveOriginInRun(db, r); err != nil {
				return err
			}
		}
		// Dropping the temporary tables may overflow the lock table. That must fail the rehearsal too, and not the COMMIT.
		return db.exec("DISCARD TEMPORARY")
	})
}
