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

// An undo opens no access. It could, because it combines old grants, policies and values with newer ones. Instead of
// foreseeing each combination, the destination compares three descriptions of each relation: the original one, the one
// just before the undo, and the one after it.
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

// describeAccess sets r.guarded.
func (r *Recovery) describeAccess(ctx context.Context) error {
	affected := map[objectID]bool{}
	for _, o := range slices.Concat(r.Destroyed, r.Revoked) {
		if o.Kind == "policy" {
			affected[idOf(o.Whole)] = true
		} else if o.Class == objects.Relations {
			id := idOf(o.ID)
			if r.Now[o.ID] != nil {
				id.column = "0"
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
	if err := session.Exec(ctx, r.dump.source.conn, accessRoutines); err != nil {
		return err
	}
	const query = `WITH RECURSIVE family (holder, lost, relation) AS (
			SELECT objid, array_remove(array_agg(attname), NULL), objid FROM ` + objectsItem + `
				LEFT JOIN pg_attribute ON (attrelid, attnum) = (objid, objsubid) GROUP BY objid
			UNION SELECT holder, lost, inhparent FROM family JOIN pg_inherits ON inhrelid = relation)
		SELECT c.tableoid, holder, 0, relation::regclass, pg_temp.everpage_access(relation), lost
		FROM family JOIN pg_class c ON c.oid = relation WHERE relkind IN ('r', 'p', 'v', 'm', 'f') ORDER BY relation, holder`
	return r.dump.source.queryObjects(ctx, query, slices.Collect(maps.Keys(affected)), func(o objectID, row []string) {
		r.guarded = append(r.guarded, guarded{holder: o.oid, name: row[0], original: row[1], lost: row[2]})
	})
}

// guardAccess returns the PL/pgSQL statements that enclose the whole restoration, and whether lost values return.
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

// addPolicyRoles adds the roles that surviving policies have lost, as by DROP OWNED. roles has the names by OID.
func (r *Recovery) addPolicyRoles(o *objects.Object, roles map[string]string) {
	for _, g := range r.Then[o.ID].Grants {
		if !slices.Contains(o.Grants, g) {
			continue
		}
		role := roles[fmt.Sprint(g.Grantee)]
		alter := "ALTER POLICY " + r.dump.namings[idOf(o.ID)].identity + " TO "
		r.add(&piece{
			kind: kindDetail, label: "role " + role + " in " + o.Label, phase: phaseRest, selected: slices.Contains(r.Tables, o.Whole.OID),
			present: fmt.Sprintf("NOT EXISTS (SELECT FROM pg_policy WHERE oid = '%d' AND NOT polroles && ARRAY[0, to_regrole(%s)]::oid[])", o.OID, session.Literal(role)),
			sql: sqlscript.Do(fmt.Sprintf("BEGIN EXECUTE concat(%s, array_to_string(polroles::regrole[], ', '), ', ', %s) FROM pg_policy WHERE oid = '%d'; END",
				session.Literal(alter), session.Literal(role), o.OID)),
		})
	}
}

// closeRoutines returns the statements that revoke from PUBLIC a new routine, or those of a new extension, if the
// original was not public. pg_dump does so together with the grants, which fail if a role is gone.
func (s *source) closeRoutines(ctx context.Context, e *entry) ([]string, error) {
	const private = " FROM pg_proc WHERE NOT has_function_privilege('public', oid, 'EXECUTE') AND "
	switch {
	case ownedKinds[e.kind] == "ROUTINE":
		return s.texts(ctx, "SELECT format('REVOKE ALL ON ROUTINE %s FROM PUBLIC;', oid::regprocedure)"+private+"oid = $1::oid", e.object.oid)
	case e.kind == "EXTENSION": // its default version may have other members
		return s.texts(ctx, `SELECT format('DO %L;', format(
			'BEGIN IF has_function_privilege(''public'', to_regprocedure(%1$L), ''EXECUTE'') THEN REVOKE ALL ON ROUTINE %1$s FROM PUBLIC; END IF; END',
			oid::regprocedure))`+private+`(tableoid, oid) IN (SELECT classid, objid FROM pg_depend WHERE refobjid = $1::oid AND deptype = 'e') ORDER BY oid`, e.object.oid)
	}
	return nil, nil
}
