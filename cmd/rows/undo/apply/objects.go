package apply

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/schema/objectplan"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/report"
)

// This file generates the statements that restore the objects which the destination lacks. Some precede the rows, such
// as tables and columns; the others follow them. A statement that fails is recorded in a temporary table, and ends the
// undo unless Options.SkipConflicts is set.
//
// A migration record is a row in which a tool such as Rails lists an applied migration.

// prepareObjects returns the PL/pgSQL statements that run before and after the rows are written.
//
// It sets p.schedule to the part of the plan's objects that the destination lacks. If something is known to be
// irrecoverable, it refuses at once, unless Options.SkipConflicts is set. Lossy changes of column types are reverted
// first, and large objects are restored last.
func (p *Program) prepareObjects(ctx context.Context, conn *pgconn.PgConn) (before, after string, err error) {
	// This comes first because it removes batches.
	if err := p.omitReplacedMigrationRecords(ctx, conn); err != nil {
		return "", "", err
	}
	// Recovery is nil if nothing was destroyed, and no privileges have to be checked.
	if recovery := p.plan.Restoration.Recovery; recovery != nil {
		if p.undoneAsAWhole() { // what is missing again has been dropped since
			// Leave out the destroyed objects and revoked privileges. Replaced definitions can still be reverted.
			recovery = recovery.OnlyReversions()
		}
		s, err := recovery.Schedule(ctx, conn, p.plan.WrittenTables(p.batches))
		if err != nil {
			return "", "", err
		}
		p.schedule, before, after = *s, s.Before, s.After
	}
	if lost := p.irrecoverable(); len(lost) > 0 && !p.options.SkipConflicts {
		var list []string
		for _, l := range lost {
			list = append(list, l.Object+" ("+l.Reason+")")
		}
		return "", "", plan.Refusef("cannot undo %s: these cannot be restored: %s; --skip-conflicts restores the rest, and this starts a server as it was: "+
			"everpage clone create before --xid %d --before", p.plan.Subject(), report.Abridge(list), p.plan.Outline.Set.First().XID)
	}
	retype, err := p.restoreTypes(ctx, conn)
	if err != nil {
		return "", "", err
	}
	// These statements fail, even with SkipConflicts, if a migration record would return without an object of its
	// migration.
	recorded := p.requireObjectsOfMigrationRecords()
	before, after = before+recorded, after+recorded
	if p.hasFailuresTable() && !p.options.SkipConflicts {
		check := fmt.Sprintf(announceFailures, "EXCEPTION", "these objects cannot be restored",
			"Remove the cause, or run the same command with --skip-conflicts to restore the rest.")
		before, after = before+check, after+check
	}
	if p.restoresLargeObjects() {
		after += p.plan.Restoration.Large.Statements.Restore + ";\n"
	}
	return retype + before, after, nil
}

// hasFailuresTable reports whether the program creates objectplan.Failures, as it does if the schedule has any statements.
func (p *Program) hasFailuresTable() bool { return p.schedule.Before != "" }

// undoneAsAWhole reports whether earlier undos claim to have left nothing out, and the rows bear that out.
func (p *Program) undoneAsAWhole() bool {
	hasRows := slices.ContainsFunc(p.batches, func(b *plan.Batch) bool { return b.Rows > 0 })
	// AlreadyUndone counts the rows that the plan omits because an undo has reverted them.
	return p.plan.Outline.AllMarkedUndone() && p.plan.AlreadyUndone > 0 && !hasRows
}

// announceFailures raises a message that lists the objects whose statements failed, if there are any. It takes a level,
// a message and a hint.
const announceFailures = `IF EXISTS (TABLE ` + objectplan.Failures + `) THEN
    RAISE %s USING MESSAGE = '%s', HINT = '%s',
        DETAIL = (SELECT string_agg(object || ': ' || reason, E'\n') FROM (TABLE ` + objectplan.Failures + ` LIMIT 20) f);
END IF;
`

// irrecoverable lists what is known beforehand not to return: objects, large objects, the rows of logical replication
// subscribers, and the values of dropped columns in rows that an earlier undo restored.
func (p *Program) irrecoverable() (list []report.LeftOut) {
	for _, object := range slices.Sorted(maps.Keys(p.schedule.Irrecoverable)) {
		list = append(list, report.LeftOut{Object: object, Reason: p.schedule.Irrecoverable[object]})
	}
	return slices.Concat(list, p.plan.Restoration.Large.Lost, p.plan.Restoration.DivergedOnSubscribers, p.plan.Restoration.IncompleteColumns)
}

// restoredAll is a condition that holds after the statements of prepareObjects, unless one of them failed.
func (p *Program) restoredAll() string {
	if !p.hasFailuresTable() {
		return "true"
	}
	return notExists(objectplan.Failures, "true")
}
