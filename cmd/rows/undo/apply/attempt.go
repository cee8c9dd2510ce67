package apply

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// All work under locks is one attempt, in a subtransaction. An attempt that meets another session's lock does not wait
// for it, since that session may be waiting for the attempt, and PostgreSQL might then abort either one. It is rolled
// back, which releases its locks, and is repeated. The setting everpage.failures lists what was busy, so that later
// attempts lock whole tables where row locks do not succeed.

// The SQLSTATEs after which an attempt is repeated.
var (
	// lock_not_available, deadlock_detected, and serialization_failure for a row that has moved to another partition.
	contentionStates = []string{"55P03", "40P01", "40001"}
	// unique_violation and exclusion_violation. Unless writers are locked out, one may have taken a key after the check.
	raceStates = []string{"23505", "23P01"}
)

const lockHint = "Another transaction holds a lock. Look for it in pg_stat_activity and pg_prepared_xacts, and try again."

const (
	resetFailures = "SET LOCAL everpage.failures = '{}';\n"
	// writersExcluded tests whether the attempt has locked all tables that it writes against other writers. It has once
	// the list contains 0, which stands for a failure that named no object (locktables.sql).
	writersExcluded = "('0'::pg_catalog.oid = ANY (pg_catalog.current_setting('everpage.failures')::pg_catalog.oid[]))"
)

//go:embed backoff.sql
var backOffSQL string

// backOff returns a PL/pgSQL block that separates two attempts. It takes expressions for the texts of the error. The
// block adds the OID of the busy object to everpage.failures, or 0 if the detail names none. It then pauses, and waits
// for the busy row, if any. It fails if there have been too many attempts.
func backOff(message, detail string) string {
	body := strings.NewReplacer("{hint}", session.Literal(lockHint), "{database settings}", sqlscript.UseDatabaseSettings).Replace(backOffSQL)
	return fmt.Sprintf("DECLARE\n    message text := %s;\n    detail text := %s;\n%s;\n", message, detail, body)
}

// failIfBusy ends the attempt if a query returns the rel and tid of a row, which could not be locked in a mode. backOff
// parses the detail of the error.
func failIfBusy(query, mode string) string {
	return fmt.Sprintf(`FOR everpage_name IN SELECT pg_catalog.format('Object %%s is busy at %%s %s', rel, tid) FROM (%s) busy LOOP
    RAISE lock_not_available USING MESSAGE = 'a row is locked', DETAIL = everpage_name;
END LOOP;
`, mode, query)
}

// attemptLoop returns the loop of attempts for a script: PL/pgSQL that takes locks and runs statements, until that
// succeeds. They are a block of their own, so that no cached query plan outlives the objects of a failed attempt.
func attemptLoop(locks tableLocks, statements string) string {
	return fmt.Sprintf(`%sDECLARE
    everpage_message text;
    everpage_detail text;
BEGIN LOOP
BEGIN
%s;
%s;
EXIT;
EXCEPTION WHEN SQLSTATE '%s' THEN
    IF SQLSTATE IN ('%s') AND %s THEN RAISE; END IF;
    GET STACKED DIAGNOSTICS everpage_message = MESSAGE_TEXT, everpage_detail = PG_EXCEPTION_DETAIL;
END;
%sEND LOOP; END;
`, resetFailures, locks.acquire(), block(statements), strings.Join(slices.Concat(contentionStates, raceStates), "' OR SQLSTATE '"),
		strings.Join(raceStates, "', '"), writersExcluded, backOff("everpage_message", "everpage_detail"))
}

// attempt is the same loop in Go, for work that takes several round trips.
func (d database) attempt(locks tableLocks, work func() error) error {
	if err := d.exec(resetFailures); err != nil {
		return err
	}
	for {
		if err := d.exec("SAVEPOINT everpage_attempt;\n" + locks.acquire()); err != nil {
			return err
		}
		failure := work()
		e, ok := errors.AsType[*pgconn.PgError](failure)
		if !ok || !slices.Contains(slices.Concat(contentionStates, raceStates), e.Code) {
			return failure
		}
		if err := d.exec("ROLLBACK TO everpage_attempt; RELEASE everpage_attempt"); err != nil {
			return err
		}
		excluded, err := d.holds(writersExcluded)
		if err != nil {
			return err
		}
		if excluded && slices.Contains(raceStates, e.Code) { // no writer can have caused it, so it would happen again
			return failure
		}
		if err := d.exec(block(backOff(session.Literal(e.Message), session.Literal(e.Detail)))); err != nil {
			return err
		}
	}
}

// whileLocked runs work that does not use the session. The server ends a session that is idle while it holds locks, so
// this keeps it active, but only until the deadline.
func (d database) whileLocked(deadline time.Time, work func(context.Context) error) error {
	ctx, cancel := context.WithDeadline(d.ctx, deadline)
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- work(ctx) }()
	for {
		select {
		case err := <-done:
			if err != nil && !time.Now().Before(deadline) {
				return fmt.Errorf("released the locks, because the history took too long to read; try again, or raise --timeout: %w", err)
			}
			return err
		case <-time.After(250 * time.Millisecond):
		}
		if ctx.Err() != nil {
			continue
		}
		if err := d.exec("SELECT"); err != nil {
			cancel()
			<-done
			return err
		}
	}
}
