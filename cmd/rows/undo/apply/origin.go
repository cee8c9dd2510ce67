package apply

import (
	"crypto/sha256"
	"fmt"
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/undo/report"
)

// An undo that relies on other changes (reliance.go) outdates the plans that were made for those. Its mark says so, but
// that is in the WAL, which neither a script nor a run with a stale or forked history can read. This file therefore
// records such an undo where SQL can see it, and stops those runs if they find a record that is newer than their plan.
//
// The record is a replication origin: a row of pg_replication_origin, of which only the name is used. It commits with the
// undo, reaches standbys, can be read by every role, is in no dump, and takes no slot. The name is
//
//	everpage_undo_DATABASE_SERIAL_SELECTION_XID
//
// DATABASE is an OID. SERIAL counts that database's origins in the order of their commits, which transaction IDs do not
// follow. SELECTION is a hash of the undone transactions' IDs, and XID is the undo's own 64-bit ID.
//
// A run ignores the origins of its own selection, so that it can be repeated. It needs only the newest of the others. Two
// origins therefore serve all runs in a database: the newest, and the newest of another selection than that one's.

const (
	createOriginFunction = "pg_catalog.pg_replication_origin_create(text)"
	dropOriginFunction   = "pg_catalog.pg_replication_origin_drop(text)"

	// mayWriteOrigins tests whether the role has the privileges for replaceOrigins. By default, only superusers do.
	mayWriteOrigins = "(has_function_privilege('" + createOriginFunction + "', 'EXECUTE') AND " +
		"has_function_privilege('" + dropOriginFunction + "', 'EXECUTE'))"

	// originPrefix is an expression for the start of the names in this database. Like all SQL in this file, it needs the
	// fixed settings.
	originPrefix = "(SELECT concat('everpage_undo_', oid) FROM pg_database WHERE datname = current_database())"

	// origins is a FROM item for this database's origins, with the parts of their names. It has no names of another format.
	origins = `(SELECT roname, part[1]::bigint, part[2], part[3]::bigint
    FROM pg_replication_origin, regexp_match(roname, concat('^', ` + originPrefix + `, '_([0-9]{1,18})_([0-9a-f]{16})_([0-9]{1,18})$')) part
    WHERE part IS NOT NULL) origins (name, serial, selection, xid)`
)

// noOriginNote is for an undo that goes on without the origin that it should leave.
const noOriginNote = "this role may not create replication origins, so older undo scripts for other transactions cannot notice this undo; discard them"

// selectionHash returns SELECTION as an SQL literal.
func (p *Program) selectionHash() string {
	xids := slices.Sorted(slices.Values(p.plan.Outline.XIDs()))
	sum := sha256.Sum256(fmt.Appendf(nil, "%d", xids))
	return fmt.Sprintf("'%x'", sum[:8])
}

// originIsNewer tests whether a row of origins was committed after the history's end. All transactions below Base had
// ended there, and so had those in Seen.
func (p *Program) originIsNewer() string {
	return fmt.Sprintf("(xid >= %d AND NOT %s)", p.historyEnd.Base, p.historyEnd.Seen.Has("xid"))
}

// hasOwnNewerOrigin tests whether an undo of the same selection has left an origin after the history's end.
func (p *Program) hasOwnNewerOrigin() string {
	return fmt.Sprintf("EXISTS (SELECT FROM %s WHERE selection = %s AND %s)", origins, p.selectionHash(), p.originIsNewer())
}

// refuseNewerOrigins fails if an undo of another selection has left an origin after the history's end. It follows
// excludeOtherUndos. A new plan helps only if the history has that undo, so the hint also says how to drop the origins.
func (p *Program) refuseNewerOrigins() string {
	if len(p.plan.Scope) == 0 { // no table has changes to revert
		return ""
	}
	const message = "another undo has run in this database since the history was read, and may rely on the changes that this one reverts"
	const hint = `Run "everpage undo" again. If the history does not follow this server, attach the server first, ` +
		"or make sure that the undos since its end concerned other rows, and run: SELECT "
	return fmt.Sprintf(`everpage_name := (SELECT string_agg(format('pg_replication_origin_drop(%%L)', name), ', ')
    FROM %s WHERE selection <> %s AND %s);
IF everpage_name IS NOT NULL THEN
    RAISE USING MESSAGE = %s, HINT = concat(%s, everpage_name, ';');
END IF;
`, origins, p.selectionHash(), p.originIsNewer(), session.Literal(message), session.Literal(hint))
}

// needsOrigin tests whether the undo leaves something unwritten because of other changes, be they later ones or selected
// ones that cancel each other.
func (p *Program) needsOrigin() string {
	return anyOf(fmt.Sprint(p.plan.HasCanceledChanges), p.relies())
}

// lacksOrigin tests whether noOriginNote applies.
func (p *Program) lacksOrigin() string { return allOf(p.needsOrigin(), "NOT "+mayWriteOrigins) }

// replaceOrigins creates the undo's origin, and drops all earlier ones but the newest of another selection. The advisory
// lock is that of excludeOtherUndos, for an OID that no table has.
func (p *Program) replaceOrigins() string {
	return lockAgainstUndos(0) + fmt.Sprintf(`everpage_count := (SELECT coalesce(max(serial), 0) + 1 FROM %[1]s);
PERFORM pg_replication_origin_create(concat_ws('_', %[2]s, everpage_count, %[3]s, pg_current_xact_id()));
PERFORM pg_replication_origin_drop(name) FROM %[1]s
    WHERE serial < everpage_count AND serial IS DISTINCT FROM (SELECT max(serial) FROM %[1]s WHERE selection <> %[3]s);
`, origins, originPrefix, p.selectionHash())
}

// leaveOrigin follows the writes, and leaves an origin if the undo needs one. If the role may not do that, it fails where
// the SQL condition required holds, unless the plan has TrustKeys.
func (p *Program) leaveOrigin(required string) string {
	const message = "the undo relies on other changes, and this role may not create the replication origin that tells older undo scripts so"
	const hint = "Discard any such script and add --trust-keys, or have a superuser run in this database: " +
		"GRANT EXECUTE ON FUNCTION " + createOriginFunction + ", " + dropOriginFunction + " TO %I;"
	refused := allOf(required, fmt.Sprint(!p.plan.Options.TrustKeys))
	return fmt.Sprintf(`IF %s THEN
IF %s THEN
%sELSIF %s THEN
    RAISE USING MESSAGE = %s, HINT = format(%s, current_user);
END IF;
END IF;
`, p.needsOrigin(), mayWriteOrigins, p.replaceOrigins(), refused, session.Literal(message), session.Literal(hint))
}

// leaveOriginInScript is leaveOrigin for a script. Rows that have come back since the history's end may be the work of
// its own first run, and a second run must not need more privileges than that did.
func (p *Program) leaveOriginInScript() string {
	required := anyOf(fmt.Sprint(p.plan.HasCanceledChanges), p.reliesOnHistory())
	return p.leaveOrigin(required) +
		"IF " + p.lacksOrigin() + " THEN\n    RAISE NOTICE USING MESSAGE = " + session.Literal(noOriginNote) + ";\nEND IF;\n"
}

// leaveOriginInRun is leaveOrigin for a run that is about to commit.
func (p *Program) leaveOriginInRun(db database, r *report.Report) error {
	if err := db.exec(block(p.leaveOrigin("true"))); err != nil {
		return err
	}
	lacking, err := db.holds(p.lacksOrigin())
	if err != nil {
		return err
	}
	if lacking {
		r.Notes = append(r.Notes, noOriginNote)
	}
	return nil
}
