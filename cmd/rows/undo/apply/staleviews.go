package apply

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// This file names the materialized views that may have kept the damage: those that read what the undo writes, and that
// were filled after the accident. The undo does not refresh them, which would block their readers for long, and would
// bring in other changes at a time that their owners did not choose.

// readersQuery finds the populated materialized views that may read the relations $1, with their files. The catalogs do
// not record what a function reads if its body is a string, so each such function of the user's counts as a reader,
// unless it is declared immutable.
//
// written adds the descendants of those relations. readers grows from there by catalog and OID, through parent tables,
// rules, views, functions and operators.
const readersQuery = `WITH RECURSIVE
    written (id) AS (SELECT unnest($1::oid[])
        UNION SELECT inhrelid FROM written JOIN pg_inherits ON inhparent = id),
    readers (class, id) AS (
        SELECT 'pg_class'::regclass::oid, id FROM written
        UNION SELECT tableoid, oid FROM pg_proc p WHERE oid >= 16384 AND provolatile <> 'i' AND prosqlbody IS NULL
            AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (p.tableoid, p.oid, 'e'))
        UNION SELECT next.* FROM readers, LATERAL (
            -- A parent table shows the rows of its children.
            SELECT class, inhparent FROM pg_inherits WHERE class = 'pg_class'::regclass AND inhrelid = id
            -- A view reads through its rule.
            UNION ALL SELECT 'pg_class'::regclass::oid, ev_class FROM pg_rewrite WHERE (tableoid, oid) = (class, id) AND ev_type = '1'
            UNION ALL SELECT classid, objid FROM pg_depend WHERE (refclassid, refobjid) = (class, id)
                AND classid IN ('pg_rewrite'::regclass, 'pg_proc'::regclass, 'pg_operator'::regclass)) next)
SELECT oid, relfilenode, oid::regclass AS name FROM pg_class
WHERE relkind = 'm' AND relispopulated AND (tableoid, oid) IN (TABLE readers)
ORDER BY oid`

// readingView is a row of readersQuery.
type readingView struct {
	oid, file pg.Oid
	name      string
}

// findReadingViews returns the materialized views that read a table, view or definition which the undo changes, except
// those that it refreshes itself. It needs the steps.
func (p *Program) findReadingViews(db database) (views []readingView, _ error) {
	var written []string
	for _, s := range p.steps {
		if s.isWritten() && !s.createsTable() {
			written = append(written, s.destBeforeDDL.oid)
		}
	}
	// Listing the views that the undo refreshes also keeps them out of the result.
	for _, b := range p.plan.ViewsToRefresh {
		written = append(written, formatOID(b.Table.OID))
	}
	for _, d := range p.plan.Outline.Objects.Redefined {
		if slices.Contains(p.schedule.Restored, d.Label()) {
			written = append(written, formatOID(d.New.OID))
		}
	}
	if len(written) == 0 {
		return nil, nil
	}
	rows, err := session.Query(db.ctx, db.conn, readersQuery, "{"+strings.Join(written, ",")+"}")
	if err != nil {
		return nil, err
	}
	for _, row := range rows {
		v := readingView{name: row[2]}
		if _, err := fmt.Sscan(row[0]+" "+row[1], &v.oid, &v.file); err != nil {
			return nil, err
		}
		if !slices.Contains(written, row[0]) {
			views = append(views, v)
		}
	}
	return views, nil
}

// noteStaleViews names the views unless the history shows that they are as before the accident. A plain REFRESH gives a
// view a new file, and REFRESH CONCURRENTLY changes its blocks.
func (p *Program) noteStaleViews(ctx context.Context, views []readingView) error {
	if len(views) == 0 {
		return nil
	}
	outline := p.plan.Outline
	start := outline.Set.First().Start
	before, err := p.plan.RelationsAt(ctx, start)
	if err != nil {
		return err
	}
	for _, v := range views {
		old := before[v.oid]
		// A stale history cannot rule out a later refresh.
		filled := old == nil || old.File.Rel != v.file || p.historyIsStale()
		if !filled {
			err := outline.Source.Pages.ChangedBlocks(ctx, outline.Now, start, []pg.RelFileLocator{old.File}, func(pg.RelFileLocator, []pg.BlockNumber) error {
				filled = true
				return nil
			})
			if err != nil {
				return err
			}
		}
		if filled {
			p.note("materialized view %s may have kept the damage: refresh it after the undo, and then the materialized views that read it", v.name)
		}
	}
	return nil
}
