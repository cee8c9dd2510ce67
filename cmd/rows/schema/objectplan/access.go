package objectplan

import (
	"context"
	_ "embed"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/sqlscript"
	"everpage/wal/pg"
)

// This file keeps an undo from letting a role read more than it could. That could happen because it combines old grants,
// policies and values with newer ones: if users.salary is dropped and users is then granted to interns, they could read
// the restored salaries.
//
// Instead of foreseeing each combination, the destination compares three descriptions of each relation: the original one,
// the recent one from just before the undo, and the one after it.

// accessRoutines creates temporary routines. everpage_access describes who may read a relation. everpage_withhold takes
// back the restored grants and policies by which a role gains access, and fails if that is not enough.
//
//go:embed access.sql
var accessRoutines string

// guarded is a relation through which the undo may open access.
type guarded struct {
	holder   string // the OID of the table that has its rows: its own, or that of a descendant
	name     string
	original string // as everpage_access describes it
	lost     string // the holder's columns whose values may return, as an array
}

// describeAccess sets r.guarded from the source. A relation is affected if it was dropped, has lost a column, a grant or
// a policy, is a view that is reverted, or may have been opened to new readers by the transactions. The query adds the
// ancestors of each, because a table's rows can also be read through those.
func (r *Recovery) describeAccess(ctx context.Context) error {
	affected := map[objectID]bool{}
	for _, o := range slices.Concat(r.Destroyed, r.Revoked) {
		if o.Kind == "policy" {
			affected[idOf(o.Whole)] = true
		} else if o.Class == objects.Relations {
			id := idOf(o.ID)
			if r.existsNow(o.ID) { // it has lost only a grant, and no values
				id.column = wholeObject
			}
			affected[id] = true
		}
	}
	for _, d := range r.Reverted {
		if d.Old.Kind == "view" {
			affected[idOf(d.Old.ID)] = true
		}
	}
	for id := range r.Then { // any value that returns to such a table may have new readers
		if id.Class == objects.Relations && r.Opened[id.OID] {
			affected[idOf(id)] = true
		}
	}
	if err := session.Exec(ctx, r.source.conn, accessRoutines); err != nil {
		return err
	}
	const query = `WITH RECURSIVE family (holder, lost, relation) AS (
			SELECT objid, array_remove(array_agg(attname), NULL), objid FROM ` + givenObjects + `
				LEFT JOIN pg_attribute ON (attrelid, attnum) = (objid, objsubid) GROUP BY objid
			UNION SELECT holder, lost, inhparent FROM family JOIN pg_inherits ON inhrelid = relation)
		SELECT c.tableoid, holder, 0, relation::regclass, pg_temp.everpage_access(relation), lost
		FROM family JOIN pg_class c ON c.oid = relation WHERE relkind IN ('r', 'p', 'v', 'm', 'f') ORDER BY relation, holder`
	return r.source.queryObjects(ctx, query, slices.Collect(maps.Keys(affected)), func(o objectID, row []string) {
		r.guarded = append(r.guarded, guarded{holder: o.oid, name: row[0], original: row[1], lost: row[2]})
	})
}

// guardAccess returns the PL/pgSQL statements that enclose the whole restoration: before records the recent descriptions,
// and after compares. written are the tables whose rows return. refills says that a lost column of one of them gets its
// values back.
func (r *Recovery) guardAccess(written []pg.Oid) (before, after string, refills bool) {
	if len(r.guarded) == 0 {
		return "", "", false
	}
	isWritten := map[string]bool{}
	for _, oid := range written {
		isWritten[fmt.Sprint(oid)] = true
	}
	var rows []string
	for _, g := range r.guarded {
		refilled := "{}"
		if isWritten[g.holder] && g.lost != "{}" {
			refilled = g.lost
			refills = true
		}
		rows = append(rows, "("+sqlscript.Literals([]string{g.name, g.original, refilled})+")")
	}
	before = "EXECUTE " + session.Literal(accessRoutines+`CREATE TEMPORARY TABLE everpage_guarded ON COMMIT DROP AS
    SELECT name, original::jsonb, pg_temp.everpage_access(to_regclass(name)) AS recent, refilled::name[]
    FROM (VALUES `+strings.Join(slices.Compact(rows), ",\n")+") v (name, original, refilled)") + ";\n"
	after = sqlscript.Do(`DECLARE
    g record;
BEGIN
    FOR g IN TABLE pg_temp.everpage_guarded LOOP
        CALL pg_temp.everpage_withhold(to_regclass(g.name), g.original, g.recent, g.refilled);
    END LOOP;
END`) + ";\n"
	return before, after, refills
}
