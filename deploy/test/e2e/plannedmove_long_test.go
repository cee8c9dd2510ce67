//go:build long

package e2e

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

var manyMoves = flag.Int("moves", 100, "`number` of moves in TestManyMovesLeaveNothing")

const digestOfLog = "select count(*) || ' ' || sum(i) from log"

// moveInPlace stops the primary, deletes its directory, and starts a successor at the same address.
func (s smallSuccession) moveInPlace(name string, mode pgtest.Mode) string {
	t, old := s.t, s.primary
	t.Helper()
	noError(t, old.Stop(withPatience(t), mode))
	text := s.node.Must(t, s.smallTakeOver(name)...)
	s.primary = s.start(name, old.Port())
	commitSynchronously(t, s.primary)
	if mode == pgtest.Fast {
		s.unmount(filepath.Base(old.DataDir()))
		noError(t, os.RemoveAll(clone.OverlayOf(old.DataDir())))
	}
	return text
}

// standbyWithSlot starts a stock standby of the primary's address.
func (s smallSuccession) standbyWithSlot(name string) *pgtest.Server {
	t := s.t
	s.primary.MustSQL(t, "postgres", fmt.Sprintf("select pg_create_physical_replication_slot('%s', true)", name))
	standby, err := s.primary.Standby(withPatience(t), name, pgtest.Config{Settings: map[string]string{"primary_slot_name": name}})
	noError(t, err)
	pgtest.CloseWith(t, standby)
	return standby
}

// missingInserts returns the rows of the table log that an output of test_decoding lacks.
func (s smallSuccession) missingInserts(decoded string) (missing []string) {
	seen := map[string]bool{}
	for line := range strings.Lines(decoded) {
		seen[strings.TrimSpace(line)] = true
	}
	for _, row := range s.primary.MustSQL(s.t, "postgres", "select i from log") {
		if !seen[decodedInsert+row[0]] {
			missing = append(missing, row[0])
		}
	}
	return missing
}

// Besides the consumers that stay connected, a standby and a logical slot read nothing until all moves are over.
func TestConsumersContinueThroughMoves(t *testing.T) {
	for _, major := range pg.Majors() {
		t.Run(fmt.Sprint(int(major)), func(t *testing.T) { continueThroughMoves(t, int(major)) })
	}
}

func continueThroughMoves(t *testing.T, major int) {
	s := newSmallSuccessionOf(t, everpage, major)
	first, uri := s.primary, s.primary.URI("postgres")
	first.MustSQL(t, "postgres", "create publication log for table log", createLogicalSlot("received"), createLogicalSlot("late"))
	subscriber := pgtest.New(t, pgtest.Config{Major: major, Settings: map[string]string{"wal_retrieve_retry_interval": "200ms"}})
	subscriber.MustSQL(t, "postgres", "create table log (i int)", fmt.Sprintf("create subscription log connection '%s' publication log", uri))
	waitValue(t, subscriber, "select srsubstate in ('s', 'r') from pg_subscription_rel", "t")
	standby, lateStandby := s.standbyWithSlot("standby"), s.standbyWithSlot("late_standby")
	noError(t, lateStandby.Stop(withPatience(t), pgtest.Fast))

	received := filepath.Join(t.TempDir(), "received")
	inBackground(t, func(ctx context.Context) {
		_, err := first.Client(ctx, "pg_recvlogical", "--dbname", uri, "--slot", "received", "--start", "--fsync-interval=1", "--file", received)
		if ctx.Err() == nil {
			t.Errorf("pg_recvlogical has ended: %v", err)
		}
	})
	stopLoad := inBackground(t, func(ctx context.Context) {
		for i := 0; retry.Sleep(ctx, 5*time.Millisecond) == nil; i += 20 {
			_, _ = pgtest.Query(ctx, uri, fmt.Sprintf("insert into log select generate_series(%d, %[1]d + 19) returning 1", i)) // fails during a move
		}
	})
	for move := range 10 {
		before := mustQuery(t, uri, countLog)
		waitValue(t, s.primary, "select count(*) > 2000 + "+before+" from log", "t")
		if move%3 == 0 {
			s.primary.MustSQL(t, "postgres", "select pg_switch_wal()", "checkpoint")
		}
		wantText(t, s.moveInPlace(fmt.Sprint("move", move), pgtest.Fast), "configuration, statistics, 5 replication slots")
	}
	stopLoad()
	commitSynchronously(t, s.primary)

	digest := mustQuery(t, uri, digestOfLog)
	noError(t, lateStandby.StartAgain(t.Context()))
	for _, consumer := range []*pgtest.Server{subscriber, standby, lateStandby} {
		waitValue(t, consumer, digestOfLog, digest)
	}
	eventually(t, "pg_recvlogical has all rows", func() (bool, string) {
		missing := s.missingInserts(textOfFile(t, received))
		return len(missing) == 0, fmt.Sprint(len(missing), " are missing")
	})
	late := mustQuery(t, uri, `select string_agg(data, E'\n') from pg_logical_slot_get_changes('late', null, null)`)
	if missing := s.missingInserts(late); len(missing) > 0 {
		t.Errorf("the slot lacks %d rows, from %s", len(missing), missing[0])
	}
	waitValue(t, s.primary, "select ("+insertsOfLog+") >= ("+countLog+")", "t")
}

// Every third move follows a crash, and its predecessor stays mounted until the end.
func TestManyMovesLeaveNothing(t *testing.T) {
	s := newSmallSuccession(t, everpage)
	var doctor string
	sizes := func() map[string]int {
		doctor = shows(t, s.node, 1, "doctor --clones "+s.home.Dir, "^ok +primary", "taken over") // the backup was never verified
		status := s.node.Must(t, "status")
		t.Log(status)
		autoConf := textOfFile(t, filepath.Join(s.primary.DataDir(), "postgresql.auto.conf"))
		return map[string]int{"status": len(status), "doctor": len(doctor), "postgresql.auto.conf": len(autoConf)}
	}
	var early map[string]int
	for move := 1; move <= *manyMoves; move++ {
		mode := pgtest.Fast
		if move%3 == 0 {
			mode = pgtest.Immediate
		}
		s.primary.MustSQL(t, "postgres", "insert into log values (1)")
		s.moveInPlace(fmt.Sprint("move", move), mode)
		if move == 3 {
			early = sizes()
		}
	}
	for what, size := range sizes() {
		if size > early[what]*5/4 {
			t.Errorf("%s has grown from %d to %d bytes", what, early[what], size)
		}
	}
	want(t, s.primary.URI("postgres"), countLog, fmt.Sprint(*manyMoves))

	output(t, s.node, suggested(t, doctor, "retention end-lease")...)
	noError(t, retry.Sleep(t.Context(), 65*time.Second)) // an idle mount repeats its report each minute
	reconfigure(t, s.primary, "max_slot_wal_keep_size", "20MB")
	s.node.Must(t, "verify")
	shows(t, s.node, 0, "doctor --clones "+s.home.Dir, "^ok +mounts", "^ok +slots")
}
