package undo

import (
	"fmt"
	"slices"
	"time"

	"everpage/cmd/internal/rows/undoguard"
	"everpage/cmd/internal/session"
	"everpage/pageapi"
	"everpage/wal/retry"
)

// This file deals with a destination that has later work than the history. See docs/undo-rules.md.

// standbyWait is how long a commit may take to arrive through a standby before the history counts as stale.
const standbyWait = 5 * time.Second

func (p *Plan) notReceived() string {
	return fmt.Sprintf("this server's commits did not reach the history in time, so it may lack those after LSN %s", p.Now.LSN)
}

// rejectUnseen makes conflicts of the rows that would be merged or filled, but were written after the history's end.
func (s *step) rejectUnseen() string {
	if s.owner.Stale == "" || (s.owner.TrustKeys && s.key != nil) {
		return ""
	}
	why := reason{codeUnseen, "the row was written after the history's end, and may be another row with the same key"}
	if s.key == nil {
		why = s.goneReason()
	}
	return s.reject(why, "SELECT n, writer FROM "+s.plan+" WHERE unseen")
}

// keepUntouched returns statements to run before and after the table gets its dropped columns back. Adding a column of a
// constrained domain rewrites the table, which replaces the xmin by which an untouched row is recognized.
func (s *step) keepUntouched() (before, after string) {
	added := func(c column) bool {
		return !slices.ContainsFunc(s.found.columns, func(f column) bool { return f.name == c.name && f.typ == c.typ })
	}
	if s.owner.Stale == "" || s.role == roleParent || s.key == nil || !s.has(updateRow) || !slices.ContainsFunc(s.now.columns, added) ||
		slices.ContainsFunc(s.columns(s.key.child.covers), added) {
		return "", ""
	}
	versions := fmt.Sprintf("pg_temp.everpage_versions_%d", s.id)
	before = fmt.Sprintf("LOCK TABLE %[1]s;\nCREATE TEMPORARY TABLE %[2]s ON COMMIT DROP AS SELECT %[3]s, xmin AS everpage_xmin FROM %[1]s;\nANALYZE %[2]s;\n",
		s.found.from, versions, commas(each(s.columns(s.key.child.covers), column.quoted)...))
	return before, fmt.Sprintf(`UPDATE %[1]s s SET untouched = t.xmin FROM %[2]s t WHERE s.action <> 'i' AND s.refusal IS NULL AND %[3]s
    AND t.xmin <> s.untouched AND EXISTS (SELECT FROM %[4]s t WHERE %[3]s AND t.everpage_xmin = s.untouched);
`, s.staged, s.now.from, s.sameKey(field("s.new")), versions)
}

// pinReturned returns statements that fail if rows are to be inserted although some have returned after the history's
// end. An earlier run may have inserted all of them, and those that are missing may have been deleted on purpose.
// Without a key, any newer row may be one that returned and was updated.
func (p *Program) pinReturned(db database) (keyless string, err error) {
	var pending, returned []string
	for _, s := range p.steps {
		if p.Stale == "" || s.role != roleTarget || !s.has(insertRow) {
			continue
		}
		if p.atNow == nil {
			if p.atNow, err = p.snapshotAt(db.ctx, p.Now.LSN); err != nil {
				return "", err
			}
		}
		columns := s.columns(column.stable)
		same := textArray(each(columns, printed)) + "::pg_catalog.text = " + textArray(each(columns, field("s.old"))) + "::pg_catalog.text"
		if s.key != nil {
			same = allOf(s.sameKey(field("s.old")), "coalesce("+same+", false)")
		}
		pending = append(pending, "EXISTS (SELECT FROM "+s.plan+" WHERE action = 'i')")
		returned = append(returned, fmt.Sprintf("(SELECT pg_catalog.bool_or%s FROM %s s JOIN %s t ON %s WHERE s.action = 'i' AND s.selected)",
			p.atNow.precedes("t.xmin"), s.staged, s.now.from, same))
		if s.key == nil && !p.TrustKeys {
			keyless += fmt.Sprintf("IF %s AND EXISTS (SELECT FROM %s t WHERE %s) THEN\n    %s\nEND IF;\n", pending[len(pending)-1], s.now.from, p.atNow.precedes("t.xmin"),
				raise("table "+s.now.name+" has no key and was written after the history's end, so the undo may have run already",
					undoguard.ExtendHistory+" If it has not run, add --trust-keys instead."))
		}
	}
	return "IF " + allOf(anyOf(pending...), anyOf(returned...)) + " THEN\n    " +
		raise("deleted rows have returned after the history's end, so the undo may have run already", undoguard.ExtendHistory) + "\nEND IF;\n" + keyless, nil
}

// catchUp returns the latest position, and whether it has all transactions that had committed on the destination before
// the call. A node cannot promise that if it follows a standby, so the destination is asked which ones it lacks.
func (p *Program) catchUp(db database) (now pageapi.Position, complete bool, _ error) {
	before, err := session.Query(db.ctx, db.conn, "SELECT pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())")
	if err != nil {
		return now, false, err
	}
	pages := p.Source.Pages
	for deadline := time.Now().Add(min(p.Wait, standbyWait)); ; {
		latest, err := pages.Resolve(db.ctx, pageapi.Target{Branch: p.Now.Branch, CatchUp: p.Wait})
		if err != nil {
			return now, false, err
		}
		now = pageapi.Position{Branch: latest.Branch, LSN: latest.LSN}
		followed, err := p.probe.Await(db.ctx, pages, p.Now.Branch, 0)
		if followed = followed && latest.Stale == ""; err != nil || !followed || !p.indirect() {
			return now, followed, err
		}
		s, err := p.snapshotAt(db.ctx, now.LSN)
		if err != nil {
			return now, false, err
		}
		gaps, from := "", s.base
		for _, r := range s.seen {
			gaps, from = gaps+fmt.Sprintf("(%d, %d), ", from, r[0]), r[1]
		}
		missing, err := db.count(fmt.Sprintf("(VALUES %s(%d, %s)) g (a, b), pg_catalog.generate_series(a::bigint, least(b, %[3]s)::bigint - 1) x",
			gaps, from, before[0][0]), s.precedes("x"))
		if err != nil || missing[0] == 0 || time.Now().After(deadline) {
			return now, err == nil && missing[0] == 0, err
		}
		if err := retry.Sleep(db.ctx, 100*time.Millisecond); err != nil {
			return now, false, err
		}
	}
}
