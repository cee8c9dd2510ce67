package apply

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/plan"
)

// The application goes on between the plan and the locks. An xmin shows that a row was written in that time, but only
// the history shows whether it is still the same row, which columns were written, and whether an undo did that. This
// file brings the plan up to date, once the locks keep its rows as they are. Without the history, doubt.go applies.

// readingDeadline limits the time for which locks are held while pages are read or a clone starts.
func (p *Program) readingDeadline() time.Time {
	return time.Now().Add(max(30*time.Second, 3*p.options.Wait))
}

// accountForNewWrites runs after the rows are matched and locked. It reports whether the planned rows now reflect all
// that was written since Outline.Now.
//
//   - If the history does not receive the destination's commits, they cannot.
//   - If no row or parent has been written, and another undo would have shown as conflicts, they do already.
//   - Otherwise it waits for the history, fails if that has another undo, and matches the written rows again. If parents
//     were written, it also reads anew which rows their keys have stood for.
func (p *Program) accountForNewWrites(db database) (bool, error) {
	// restage counts the rows to delete that others have deleted since the plan. Each attempt counts anew.
	p.goneSince = 0
	if !p.historyFollowsDestination() {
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
	newerParents, err := db.holds(p.hasNewerParents())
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
		p.staleReason = p.commitsNotReceivedNote()
		return false, nil
	}

	references := p.formerForeignKeys
	states := map[*step][]plan.LaterState{}
	err = db.whileLocked(p.readingDeadline(), func(ctx context.Context) error {
		undos, err := p.plan.UndosUntil(ctx, now)
		if err != nil {
			return err
		}
		for s, numbers := range written {
			if states[s], err = p.plan.Since(ctx, s.Batch, numbers, now); err != nil {
				return err
			}
		}
		if newerParents {
			references, err = p.plan.ReadReferences(ctx, p.pastCatalogs, now, undos)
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
	// A tenure is a period in which a key stood for one row. Equal staging SQL means that no tenure has changed.
	if newerParents && stageTenures(references) != stageTenures(p.formerForeignKeys) {
		return true, p.replaceFormerForeignKeys(db, references)
	}
	return true, nil
}

// writtenSince returns the numbers of the staged rows that are not where and as the plan left them. Equal rows without a
// key are paired at will, so there it returns all or none.
func (s *step) writtenSince(db database) (numbers []int64, _ error) {
	if !s.writesExistingRows() {
		return nil, nil
	}
	wanted := s.staged + " s WHERE " + expectedInTable
	found := s.planned + " WHERE NOT unseen"
	all, err := db.holds(fmt.Sprintf("(SELECT pg_catalog.count(*) FROM %s) = (SELECT pg_catalog.count(*) FROM %s)", wanted, found))
	if err != nil || all {
		return nil, err
	}
	query := "SELECT n FROM " + wanted
	if s.hasKey() {
		query += " EXCEPT SELECT n FROM " + found
	}
	err = db.fetch(query+" ORDER BY n", func(rows [][][]byte) error {
		for _, row := range rows {
			numbers = append(numbers, int64(parseUint(row[0])))
		}
		return nil
	})
	return numbers, err
}

// restage enters the later states of rows as if the plan had known them, and matches the step again. A staged row gets
// the xmin to expect, its last writer and the columns that were written. It gets a refusal if it has lost its key, or
// was written again with the same values. It is removed if nothing remains to be undone.
//
// The states travel as one text. l.f[1] to l.f[8] are the fields of one: N, Xmin, Writer, Written, KeepsKey, Deleted,
// StoredAgain and Edited. p is the planned row, but only in a table that the program has rewritten, where the row's
// present xmin stands for the history's.
func (s *step) restage(db database, states []plan.LaterState) error {
	var list strings.Builder
	var gone sqlscript.Ranges
	for _, state := range states {
		// GoneAlready means that the undo would delete the row, and another transaction has done so.
		if state.GoneAlready {
			gone.Add(state.N)
			s.program.goneSince++
		}
		fmt.Fprintf(&list, "%d %d %d %s %t %t %t %s,", state.N, state.Xmin, state.Writer, s.maskOf(state.Written),
			state.KeepsKey, state.Deleted, state.StoredAgain, s.maskOf(state.Edited))
	}
	// A row that has been deleted does not need its dropped columns.
	unfilled := s.mask(func(c column) bool { return !c.replacesDropped })
	// StoredAgain says that others have stored all values of the row again.
	update := fmt.Sprintf(`UPDATE %[1]s s SET untouched = coalesce(p.version, l.f[2]::xid), writer = coalesce(nullif(l.f[3]::xid, '0'), s.writer),
    written = coalesce(s.written | l.f[4]::varbit, l.f[4]::varbit), edited = coalesce(s.edited | l.f[8]::varbit, l.f[8]::varbit),
    refusal = CASE WHEN NOT l.f[5]::boolean THEN %[2]s WHEN l.f[7]::boolean THEN %[7]s END,
    changed = CASE WHEN l.f[6]::boolean THEN s.changed & B'%[3]s' ELSE s.changed END
FROM (SELECT string_to_array(string_to_table('%[4]s', ','), ' ')) l (f) LEFT JOIN %[5]s p ON p.n = l.f[1]::bigint AND p.rel IN (%[6]s)
WHERE s.n = l.f[1]::bigint;
DELETE FROM %[1]s WHERE action = 'u' AND refusal IS NOT NULL AND bit_count(changed) = 0 AND stuck IS NULL;
`, s.staged, s.goneReason().sql(), unfilled, list.String(), s.planned, rewrittenTables, restatedReason.sql())
	update += s.refuseReplaced(gone)
	update += "DELETE FROM " + s.staged + " WHERE " + gone.Has("n") + ";\n"
	return db.exec(sqlscript.UseFixedSettings + withoutNestedLoops(update) + sqlscript.UseDatabasePath + block(s.matchAgain()))
}

// refuseReplaced makes conflicts of the deleted rows whose keys went to some inserted rows that are gone, as the plan does
// for those that it knows of (plan/replaced.go). An application may update a row by deleting and inserting it, so
// whoever deleted the new row may have meant the old one too.
func (s *step) refuseReplaced(gone sqlscript.Ranges) string {
	if !s.hasKey() || len(gone) == 0 || !s.Has(plan.Insert) {
		return ""
	}
	return fmt.Sprintf("UPDATE %[1]s SET refusal = %[2]s WHERE action = 'i' AND (%[3]s) IN (SELECT %[4]s FROM %[1]s WHERE %[5]s);\n",
		s.staged, replacedReason.sql(), s.keyFields("old"), s.keyFields("new"), gone.Has("n"))
}

// mask returns the digits of a bit string with a bit for each column.
func (s *step) mask(set func(column) bool) string {
	digits := slices.Repeat([]byte{'0'}, len(s.dest.columns))
	for i, c := range s.dest.columns {
		if set(c) {
			digits[i] = '1'
		}
	}
	return string(digits)
}

// maskOf is mask for flags by column of the batch.
func (s *step) maskOf(flags []bool) string {
	return s.mask(func(c column) bool { return elementOrZero(flags, c.oldIndex) || elementOrZero(flags, c.newIndex) })
}

func (s *step) matchAgain() string { return "DROP TABLE " + s.planned + ";\n" + s.match() }

// replaceFormerForeignKeys replaces the former foreign keys of all steps, after the history has shown that further keys
// have passed from one row to another. That may change which columns the planned rows need, so all steps are matched
// again.
func (p *Program) replaceFormerForeignKeys(db database, references []*plan.Reference) error {
	if err := db.exec(sqlscript.UseFixedSettings); err != nil {
		return err
	}
	p.formerForeignKeys = references
	for _, s := range p.allSteps {
		s.foreignKeys = slices.DeleteFunc(s.foreignKeys, func(k *constraint) bool { return k.former })
	}
	if err := p.addFormerForeignKeys(db.ctx, db.conn, p.allSteps); err != nil {
		return err
	}
	for _, s := range p.steps {
		p.allSteps.findUnrevertedReferences(s)
	}
	return db.exec(sqlscript.UseDatabasePath + block(p.steps.forStaged((*step).matchAgain)))
}
