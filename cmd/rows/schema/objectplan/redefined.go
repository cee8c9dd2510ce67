package objectplan

import (
	"context"
	_ "embed"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// This file reverts the definitions of objects that still exist, as after CREATE OR REPLACE. A reversion is a piece whose
// statements the source prints with redefined.sql. It runs only if the destination still has the definition that the
// undone transactions left, so that nobody's later work is overwritten.

//go:embed redefined.sql
var definitionSQL string

// definitionFunction creates everpage_definition. It has fixed settings, so that texts from different servers can be
// compared.
var definitionFunction = strings.Replace(definitionSQL, "{settings}",
	sqlscript.FixedClauses(sqlscript.OutputSettings...)+sqlscript.FixedClauses("lc_monetary", "quote_all_identifiers", "search_path"), 1)

const changedSince = "it has been changed or dropped since"

// reversion is the piece for one of Loss.Reverted.
type reversion struct {
	*piece
	address string // the arguments of pg_get_object_address
}

// definition returns an SQL expression for the statements that would give the object the definition that it has on the
// server which evaluates the expression. It is NULL if the object is absent, or of a kind that cannot be replaced.
func (v reversion) definition() string { return "pg_temp.everpage_definition(" + v.address + ")" }

// addReversions adds pieces with the old definitions. GuardReversions completes them.
func (r *Recovery) addReversions(ctx context.Context) error {
	conn := r.source.conn
	if err := session.Exec(ctx, conn, existsFunction+definitionFunction); err != nil {
		return err
	}
	for _, d := range r.Reverted {
		v := reversion{address: r.namings[idOf(d.Old.ID)].address}
		v.piece = r.add(&piece{
			kind: kindNonObject, label: d.Label(), phase: phaseRest, presentSQL: neverPresent, whyIrrecoverable: d.Obstacle,
			selected: r.userNamedTable(d.Old.OID) || r.userNamedTable(d.Old.Whole.OID),
		})
		r.reversions = append(r.reversions, v)
		if v.isIrrecoverable() {
			continue
		}
		rows, err := session.Query(ctx, conn, "SELECT "+v.definition())
		if err != nil {
			return err
		}
		v.sql = rows[0][0]
		v.presentSQL = v.definition() + " = " + session.Literal(v.sql)
		if v.sql == "" {
			v.whyIrrecoverable = "such an object cannot be replaced"
		} else if !d.StandsIn(r.Now) {
			v.whyIrrecoverable = changedSince
		}
	}
	return nil
}

// GuardReversions makes each reversion fail unless the destination has the definition that a clone of Loss.Now has.
func (r *Recovery) GuardReversions(ctx context.Context, now *pgconn.PgConn) error {
	if err := session.Exec(ctx, now, "SET session_replication_role = replica; SET search_path = pg_catalog;\n"+existsFunction+definitionFunction); err != nil {
		return err
	}
	for _, v := range r.reversions {
		if v.isIrrecoverable() {
			continue
		}
		rows, err := session.Query(ctx, now, "SELECT "+v.definition())
		if err != nil {
			return err
		}
		v.preconditionSQL = sqlscript.Do(fmt.Sprintf(reversionGuard, v.definition(), session.Literal(rows[0][0]), v.address)) + ";\n"
	}
	return nil
}

// reversionGuard takes the expression for an object's definition, its expected text, and the object's address. It fails
// if the definition differs.
//
// It also refuses a function whose results are stored: those of the newer rows would no longer match it. callers has the
// function and all user-defined functions that call it, at any depth. pg_depend lacks the calls in a body that is a
// string, so they are found by name.
const reversionGuard = `BEGIN
    IF %s IS DISTINCT FROM %s THEN
        RAISE '` + changedSince + `';
    END IF;
    IF EXISTS (WITH RECURSIVE callers AS (
            SELECT oid, proname FROM pg_get_object_address(%s) JOIN pg_proc ON (tableoid, oid) = (classid, objid)
            UNION SELECT p.oid, p.proname FROM callers c JOIN pg_proc p ON p.oid >= 16384
                AND concat(prosrc, pg_get_function_sqlbody(p.oid)) ~* ('(?<!\w)' || regexp_replace(c.proname, '\W', '.+', 'g') || '"?\s*\('))
        SELECT FROM callers JOIN pg_depend d ON refobjid = callers.oid
        WHERE refclassid = 'pg_proc'::regclass AND (d.classid = 'pg_class'::regclass OR (d.classid, d.objid) IN (
            SELECT a.tableoid, a.oid FROM pg_attrdef a JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated = 's')))
    THEN
        RAISE 'an index, a partition key or a generated column stores its results';
    END IF;
END`

// OnlyReversions returns a copy without the destroyed objects and the revoked privileges.
// It is for transactions that were undone before: whatever is missing again has been dropped since.
func (r *Recovery) OnlyReversions() *Recovery {
	reduced := *r
	reduced.inventory = nil
	reduced.graph = newGraph(r.definitions)
	for _, v := range r.reversions {
		reduced.add(v.piece)
	}
	return &reduced
}
