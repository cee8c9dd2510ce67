package undo

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/sqlscript"
	"everpage/pageapi"
	"everpage/wal/retry"
)

// The application goes on between the plan and the locks. An xmin shows that a row was written in that time, but only
// the history shows whether it is still the same row, which columns were written, and whether an undo did that. This
// file brings the plan up to date, once the locks keep its rows as they are. Without the history, doubt.go applies.

// standbyWait is how long a commit may take to arrive through a standby before the history counts as stale.
const standbyWait = 5 * time.Second

func (p *Plan) notReceived() string {
	return fmt.Sprintf("this server's commits did not reach the history in time, so it may lack those after LSN %s", p.Now.LSN)
}

// readingDeadline limits the time for which locks are held while pages are read or a clone starts.
func (p *Plan) readingDeadline() time.Time { return time.Now().Add(max(30*time.Second, 3*p.Wait)) }

// account follows match. It reports whether the plans now reflect all that was written since Plan.Now.
func (p *Program) account(db database) (bool, error) {
	if p.Stale != "" || p.Forked {
		return false, nil
	}
	written := map[*step][]int64{}
	for _, s := range p.steps {
		numbers, err := s.writtenSince(db)
		if err != nil {
			return false, err
		}
		if len(numbers) > 0 {
			written[s] = numbers
		}
	}
	newerParents, err := db.holds(p.newerParents())
	if err != nil {
		return false, err
	}
	if len(written) == 0 && !newerParents && p.idempotent() {
		return true, nil
	}
	now, complete, err := p.catchUp(db)
	if err != nil {
		return false, err
	}
	if !complete {
		p.Stale = p.notReceived()
		return false, nil
	}

	references := p.references
	states := map[*step][]laterState{}
	err = db.whileLocked(p.readingDeadline(), func(ctx context.Context) error {
		undos, err := p.undosUntil(ctx, now)
		if err != nil {
			return err
		}
		for s, numbers := range written {
			if states[s], err = s.since(ctx, numbers, now); err != nil {
				return err
			}
		}
		if newerParents {
			references, err = p.readReferences(ctx, now, undos)
		}
		return err
	})
	if err != nil {
		return false, err
	}
	for s, later := range states {
		if err := s.restage(db, later); err != nil {
			return false, err
		}
	}
	if newerParents && stageTenures(references) != stageTenures(p.references) {
		return true, p.replaceReferences(db, references)
	}
	return true, nil
}

// undosUntil fails if another undo of the transactions has committed since the plan was made.
func (p *Plan) undosUntil(ctx context.Context, now pageapi.Position) (*undomark.Marks, error) {
	undos, err := undomark.Read(ctx, p.Source.Pages, now, p.Set.First().Start)
	if err != nil {
		return nil, err
	}
	for _, m := range undos.All {
		if m.End > p.Now.LSN && slices.ContainsFunc(m.Undoes, p.Set.Contains) {
			return nil, fmt.Errorf("transaction %d has undone selected changes in the meantime; run the command again", m.XID)
		}
	}
	return undos, nil
}

// writtenSince returns the numbers of the staged rows that are not where and as the plan left them. Equal rows without a
// key are paired at will, so there it returns all or none.
func (s *step) writtenSince(db database) (numbers []int64, _ error) {
	if s.role != roleTarget || (!s.has(updateRow) && !s.has(deleteRow)) {
		return nil, nil
	}
	wanted := s.staged + " s WHERE " + matchable
	found := s.plan + " WHERE NOT unseen"
	all, err := db.holds(fmt.Sprintf("(SELECT pg_catalog.count(*) FROM %s) = (SELECT pg_catalog.count(*) FROM %s)", wanted, found))
	if err != nil || all {
		return nil, err
	}
	query := "SELECT n FROM " + wanted
	if s.key != nil {
		query += " EXCEPT SELECT n FROM " + found
	}
	err = db.fetch(query+" ORDER BY n", func(rows [][][]byte) error {
		for _, row := range rows {
			numbers = append(numbers, int64(integer(row[0])))
		}
		return nil
	})
	return numbers, err
}

// restage enters the later states of rows as if the plan had known them, and matches the step again.
func (s *step) restage(db database, states []laterState) error {
	var list strings.Builder
	for _, state := range states {
		written := s.mask(func(c column) bool { return element(state.written, c.old) || element(state.written, c.new) })
		fmt.Fprintf(&list, "%d %d %d %s %t %t,", state.n, state.xmin, state.writer, written, state.same, state.deleted)
	}
	// A row that has been deleted does not need its dropped columns.
	unfilled := s.mask(func(c column) bool { return !c.filled })
	update := fmt.Sprintf(`UPDATE %[1]s s SET untouched = coalesce(p.version, l.f[2]::xid), writer = coalesce(nullif(l.f[3]::xid, '0'), s.writer),
    written = coalesce(s.written | l.f[4]::varbit, l.f[4]::varbit), refusal = CASE WHEN NOT l.f[5]::boolean THEN %[2]s END,
    changed = CASE WHEN l.f[6]::boolean THEN s.changed & B'%[3]s' ELSE s.changed END
FROM (SELECT string_to_array(string_to_table('%[4]s', ','), ' ')) l (f) LEFT JOIN %[5]s p ON p.n = l.f[1]::bigint AND p.rel IN (%[6]s)
WHERE s.n = l.f[1]::bigint;
DELETE FROM %[1]s WHERE action = 'u' AND refusal IS NOT NULL AND bit_count(changed) = 0 AND stuck IS NULL;
`, s.staged, s.goneReason().sql(), unfilled, list.String(), s.plan, rewrittenTables)
	return db.exec(sqlscript.UseFixedSettings + withoutNestedLoops(update) + sqlscript.UseDatabasePath + block(s.matchAgain()))
}

// mask returns the digits of a bit string with a bit for each column.
func (s *step) mask(set func(column) bool) string {
	digits := slices.Repeat([]byte{'0'}, len(s.now.columns))
	for i, c := range s.now.columns {
		if set(c) {
			digits[i] = '1'
		}
	}
	return string(digits)
}

func (s *step) matchAgain() string { return "DROP TABLE " + s.plan + ";\n" + s.match() }

// replaceReferences gives the steps references with other tenures.
func (p *Program) replaceReferences(db database, references []*reference) error {
	if err := db.exec(sqlscript.UseFixedSettings); err != nil {
		return err
	}
	p.references = references
	for _, s := range p.allSteps {
		s.foreignKeys = slices.DeleteFunc(s.foreignKeys, func(k *constraint) bool { return k.former })
	}
	if err := p.addReferences(db.ctx, db.conn, p.allSteps); err != nil {
		return err
	}
	for _, s := range p.steps {
		p.allSteps.findAbandoned(s)
	}
	return db.exec(sqlscript.UseDatabasePath + block(p.steps.join(roleParent, (*step).matchAgain)))
}

// catchUp returns a position that has all transactions that had committed on the destination before the call. No node can
// promise that, since it may follow a standby and commits may be asynchronous, so the destination is asked.
//
// complete is false if the destination's commits do not reach the history. If they only take too long, that is an error.
func (p *Program) catchUp(db database) (now pageapi.Position, complete bool, _ error) {
	bound, err := session.Query(db.ctx, db.conn, "SELECT pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())")
	if err != nil {
		return now, false, err
	}
	began := time.Now()
	for {
		var followed bool
		var seen *snapshot
		err := db.whileLocked(began.Add(p.Wait+standbyWait), func(ctx context.Context) (err error) {
			if followed, err = p.probe.Await(ctx, p.Source.Pages, p.Now.Branch, 0); err != nil {
				return err
			}
			latest, err := p.Source.Pages.Resolve(ctx, pageapi.Target{Branch: p.Now.Branch})
			if err != nil {
				return err
			}
			now = pageapi.Position{Branch: latest.Branch, LSN: latest.LSN}
			seen, err = p.snapshotAt(ctx, now.LSN)
			return err
		})
		if err != nil {
			return now, false, err
		}
		lacking, err := db.holds(seen.lacksCommitBefore(bound[0][0]))
		if err != nil {
			return now, false, err
		}
		switch waited := time.Since(began); {
		case followed && !lacking:
			return now, true, nil
		case !p.probe.Streamed && waited > min(p.Wait, standbyWait):
			return now, false, nil
		case waited > p.Wait:
			return now, false, fmt.Errorf("released the locks, because the history did not catch up with the server within %s; try again, or raise --timeout", p.Wait)
		}
		if err := retry.Sleep(db.ctx, 20*time.Millisecond); err != nil {
			return now, false, err
		}
	}
}
