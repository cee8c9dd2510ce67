package apply

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/report"
)

// An undo outdates the plans that were made for its tables. Its mark says so, but that is in the WAL, which neither a
// script nor a run with a stale or forked history can read. This file therefore records every undo where SQL can see it,
// and stops those runs if they find a record that is newer than their plan.
//
// The record is a replication origin: a row of pg_replication_origin, of which only the name is used. It commits with the
// undo, reaches standbys, can be read by every role, is in no dump, and takes no slot. The name is
//
//	everpage_undo_DATABASE_SERIAL_SELECTION_XID_SCOPE_FILLED
//
// DATABASE is an OID. SERIAL counts that database's origins in the order of their commits, which transaction IDs do not
// follow. SELECTION has 12 hexadecimal digits for the undone transactions, and 4 for the condition of --where. XID is the
// undo's own 64-bit ID. The others are arrays of OIDs: SCOPE has the tables with changes to revert (plan/scope.go), and
// FILLED those into which rows were inserted. Both have a dropped table under its old OID, as do all plans from before its
// return.
//
// A newer origin stops a run in two cases:
//
//   - It is of other transactions, and the scopes overlap. Either undo may rely on what the other reverts (reliance.go).
//   - It is of the same transactions, and has filled a table that the run would fill. The missing rows may have been
//     restored and deleted again. A run with another --where asks for other rows, so it goes on in the tables that have
//     a key, and notes that doubt.
//
// Otherwise an undo can be repeated or continued, since a row that is to be updated or deleted shows by its xmin whether it
// has been written.
//
// A database keeps its newest origins. One summary replaces the others. It has the SERIAL and XID of the newest of them,
// no run's selection, and all tables, so it stops every run that any of them would have stopped.

const (
	keptOrigins     = 16 // for each database, apart from the summary
	maxOriginTables = 16 // in SCOPE or FILLED; a name may have 512 bytes

	transactionDigits = 12 // of the 16 in SELECTION

	allTables        = "'{0}'::oid[]"
	summarySelection = "'0000000000000000'"

	createOriginFunction = "pg_catalog.pg_replication_origin_create(text)"
	dropOriginFunction   = "pg_catalog.pg_replication_origin_drop(text)"

	// mayWriteOrigins tests whether the role has the privileges for replaceOrigins. By default, only superusers do.
	mayWriteOrigins = "(has_function_privilege('" + createOriginFunction + "', 'EXECUTE') AND " +
		"has_function_privilege('" + dropOriginFunction + "', 'EXECUTE'))"

	// originPrefix is an expression for the start of the names in this database. Like all SQL in this file, it needs the
	// fixed settings.
	originPrefix = "(SELECT concat('everpage_undo_', oid) FROM pg_database WHERE datname = current_database())"

	// origins is a FROM item for this database's origins, with the parts of their names. It has no names of another format.
	origins = `(SELECT roname, part[1]::bigint, part[2], part[3]::bigint, part[4]::oid[], part[5]::oid[]
    FROM pg_replication_origin, regexp_match(roname, concat('^', ` + originPrefix + `,
        '_([0-9]{1,18})_([0-9a-f]{16})_([0-9]{1,18})_([{][0-9,]*[}])_([{][0-9,]*[}])$')) part
    WHERE part IS NOT NULL) origins (name, serial, selection, xid, scope, filled)`
)

// The notes of an undo that goes on without an origin. The second applies if the history will not have its mark either.
const (
	noOriginNote   = "this role may not create replication origins, so undo scripts that were written before this undo cannot notice it; discard them"
	unrecordedNote = "nor can later undos notice it while the history lacks this server's commits; they may revert changes on which it relies"
)

// selectionHash returns SELECTION as an SQL literal. Without --where, all its digits come from the transactions.
func (p *Program) selectionHash() string {
	xids := slices.Sorted(slices.Values(p.plan.Outline.XIDs()))
	digits := hashDigits(fmt.Sprint(xids))
	if o := p.plan.Options; o.Where != "" {
		digits = digits[:transactionDigits] + hashDigits(fmt.Sprint(o.Tables, o.Where))[transactionDigits:]
	}
	return "'" + digits + "'"
}

// hashDigits returns a hash of 16 hexadecimal digits.
func hashDigits(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:8])
}

// hasSameTransactions tests whether a row of origins is of an undo of the same transactions, with any --where.
func (p *Program) hasSameTransactions() string {
	return fmt.Sprintf("(left(selection, %d) = left(%s, %[1]d))", transactionDigits, p.selectionHash())
}

// originIsNewer tests whether a row of origins was committed after the history's end. All transactions below Base had
// ended there, and so had those in Seen.
func (p *Program) originIsNewer() string {
	return fmt.Sprintf("(xid >= %d AND NOT %s)", p.historyEnd.Base, p.historyEnd.Seen.Has("xid"))
}

// originScope is an expression for SCOPE. The plan does not list the tables in which all changes cancel each other.
func (p *Program) originScope() string {
	if p.plan.HasCanceledChanges || len(p.plan.Scope) > maxOriginTables {
		return allTables
	}
	var tables []string
	for _, table := range p.plan.Scope {
		tables = append(tables, formatOID(table))
	}
	return "'{" + commas(tables...) + "}'::oid[]"
}

// tablesWith is an expression for the array of the tables in which a planned row meets a condition, or for allTables if
// those are too many. It follows findConflicts.
func (all steps) tablesWith(condition string) string {
	var tables []string
	for _, s := range all {
		if s.isWritten() {
			tables = append(tables, fmt.Sprintf("(SELECT '%d'::oid FROM %s WHERE %s LIMIT 1)", s.Table.OID, s.planned, condition))
		}
	}
	return fmt.Sprintf("(SELECT CASE WHEN cardinality(list) > %d THEN %s ELSE list END FROM array_remove(ARRAY[%s]::oid[], NULL) list)",
		maxOriginTables, allTables, commas(tables...))
}

// filledTables is an expression for FILLED.
func (all steps) filledTables() string { return all.tablesWith("action = 'i'") }

// shareTable tests whether two arrays of tables overlap. Either may be allTables.
func shareTable(a, b string) string {
	return fmt.Sprintf("EXISTS (SELECT FROM unnest(%s) a, unnest(%s) b WHERE a = b OR a = 0 OR b = 0)", a, b)
}

// hasOwnNewerOrigin tests whether an undo of the same transactions, in at least the same tables, has left an origin after
// the history's end.
func (p *Program) hasOwnNewerOrigin() string {
	return fmt.Sprintf("EXISTS (SELECT FROM %s WHERE %s AND (scope @> %s OR scope = %s) AND %s)",
		origins, p.hasSameTransactions(), p.originScope(), allTables, p.originIsNewer())
}

// refuseNewerOrigins fails if other transactions have been undone in the scope after the history's end. It follows
// excludeOtherUndos.
func (p *Program) refuseNewerOrigins() string {
	return p.failIfNewerOrigin(allOf("NOT "+p.hasSameTransactions(), shareTable("scope", p.originScope())),
		"another undo has run since the history was read, and may concern the same rows")
}

// refuseFillingAgain fails if rows are to be inserted into a table that an undo of the same transactions has filled after
// the history's end. With --where, it does so only if that undo had the same condition, or the table has no key. It
// follows findConflicts, and leaves the database's settings in effect.
func (p *Program) refuseFillingAgain() string {
	fillsAgain := shareTable("filled", p.steps.filledTables())
	if p.where != "" {
		keyless := slices.DeleteFunc(slices.Clone(p.steps), (*step).hasKey)
		sameCondition := "selection = " + p.selectionHash()
		fillsAgain = anyOf(allOf(sameCondition, fillsAgain), shareTable("filled", keyless.filledTables()))
	}
	refusal := p.failIfNewerOrigin(allOf(p.hasSameTransactions(), fillsAgain),
		"an undo of these transactions has already inserted rows since the history was read, and the missing ones may have been deleted again")
	return sqlscript.UseFixedSettings + refusal + sqlscript.UseDatabasePath
}

// failIfNewerOrigin fails if an origin from after the history's end meets a condition. A new plan helps only if the
// history has that undo, so the hint also says how to drop the origins.
func (p *Program) failIfNewerOrigin(condition, message string) string {
	const hint = `Run "everpage undo" again. If the history does not follow this server, attach the server first, ` +
		"or make sure that the undos since its end concerned other rows, and run: SELECT "
	return fmt.Sprintf(`everpage_name := (SELECT string_agg(format('pg_replication_origin_drop(%%L)', name), ', ')
    FROM %s WHERE %s AND %s);
IF everpage_name IS NOT NULL THEN
    RAISE USING MESSAGE = %s, HINT = concat(%s, everpage_name, ';');
END IF;
`, origins, condition, p.originIsNewer(), session.Literal(message), session.Literal(hint))
}

// needsOrigin holds unless the run repeats one that has left an origin, and writes no row.
func (p *Program) needsOrigin() string {
	return anyOf("NOT "+p.hasOwnNewerOrigin(), p.steps.tablesWith("action IN ('i', 'u', 'd')")+" <> '{}'")
}

// replaceOrigins creates the undo's origin, and replaces those that are no longer kept with a summary.
//
// The advisory lock is that of excludeOtherUndos, for an OID that no table has. Its holder has only its commit left to
// do, so an attempt may wait for it. Dropping comes last: it keeps a lock on the shared catalog for which creating
// waits, so undos in two databases could deadlock in the other order.
func (p *Program) replaceOrigins() string {
	create := fmt.Sprintf(`everpage_count := (SELECT coalesce(max(serial), 0) + 1 FROM %s);
PERFORM pg_replication_origin_create(concat_ws('_', %s, everpage_count, %s, pg_current_xact_id(), %s, %s));
`, origins, originPrefix, p.selectionHash(), p.originScope(), p.steps.filledTables())
	summarize := fmt.Sprintf(`everpage_count := (SELECT serial FROM %[1]s WHERE selection <> %[3]s ORDER BY serial DESC OFFSET %[5]d LIMIT 1);
IF everpage_count IS NOT NULL THEN
    everpage_name := (SELECT concat_ws('_', %[2]s, serial, %[3]s, xid, %[4]s, %[4]s) FROM %[1]s WHERE serial = everpage_count);
    PERFORM pg_replication_origin_create(everpage_name);
    PERFORM pg_replication_origin_drop(name) FROM %[1]s WHERE serial <= everpage_count AND name <> everpage_name;
END IF;
`, origins, originPrefix, summarySelection, allTables, keptOrigins)
	return "SET LOCAL lock_timeout = '2s';\n" + lockAgainstUndos(0) + create + summarize
}

// leaveOriginInScript follows the writes, and leaves an origin if the undo needs one.
//
// Whoever runs a script may have older ones, and may not see its notices. A role that may not create the origin is
// therefore refused if the undo leaves something unwritten because of other changes, unless the plan has TrustKeys. Those
// are selected changes that cancel each other, or later ones. Rows that have come back since the history's end do not
// count: they may be the work of the script's first run, and a second run must not need more privileges than that did.
func (p *Program) leaveOriginInScript() string {
	const message = "the undo relies on other changes, and this role may not create the replication origin that tells older undo scripts so"
	const hint = "Discard any such script and use --apply, or have a superuser run in this database: " +
		"GRANT EXECUTE ON FUNCTION " + createOriginFunction + ", " + dropOriginFunction + " TO %I;"
	required := anyOf(fmt.Sprint(p.plan.HasCanceledChanges), p.reliesOnHistory())
	refused := allOf(required, fmt.Sprint(!p.plan.Options.TrustKeys))
	return fmt.Sprintf(`IF %s THEN
IF %s THEN
%sELSIF %s THEN
    RAISE USING MESSAGE = %s, HINT = format(%s, current_user);
ELSE
    RAISE NOTICE USING MESSAGE = %s;
END IF;
END IF;
`, p.needsOrigin(), mayWriteOrigins, p.replaceOrigins(), refused, session.Literal(message), session.Literal(hint), session.Literal(noOriginNote))
}

// leaveOriginInRun precedes the commit of a run, and leaves an origin if the undo needs one. If the role may not create
// it, the report says so.
func (p *Program) leaveOriginInRun(db database, r *report.Report) error {
	needed, err := db.holds(p.needsOrigin())
	if err != nil || !needed {
		return err
	}
	permitted, err := db.holds(mayWriteOrigins)
	if err != nil {
		return err
	}
	if permitted {
		return db.exec(block(p.replaceOrigins()))
	}
	r.Notes = append(r.Notes, noOriginNote)
	if !p.historyFollowsDestination() {
		r.Notes = append(r.Notes, unrecordedNote)
	}
	return nil
}
