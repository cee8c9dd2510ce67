package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/pgtest"
)

// Whoever restores to before a DROP DATABASE or DROP TABLESPACE finds the files, though they went before the commit. What others committed meanwhile is not left out
// without a word.
func TestRestoreToBeforeADrop_Slow(t *testing.T) {
	t.Parallel()
	for _, major := range []int{14, 15, 19} {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			t.Parallel()
			testBeforeADrop(t, major)
		})
	}
}

func testBeforeADrop(t *testing.T, major int) {
	ctx := t.Context()
	s := pgtest.New(t, pgtest.Config{Major: major, Settings: primarySettings(map[string]string{"autovacuum": "off"})})
	n := newNode(t)
	attach(t, n, s)
	location := filepath.Join(t.TempDir(), "space")
	noError(t, s.MakeDir(location))
	s.MustSQL(t, "postgres", "create database shop", "create database other", "create table log (i int)", fmt.Sprintf("create tablespace space location '%s'", location))
	s.MustSQL(t, "shop", "create table orders as select g from generate_series(1, 1000) g")
	for _, db := range []string{"shop", "other"} {
		noError(t, s.WaitTrue(ctx, fmt.Sprintf("select not exists (select from pg_stat_activity where datname = '%s')", db)))
	}
	xid := func(sql string) string { // of the transaction that commits right after this one
		t.Helper()
		next := s.MustSQL(t, "postgres", "insert into log values (1) returning (pg_current_xact_id()::text::bigint + 1)")[0][0]
		s.MustSQL(t, "postgres", sql)
		return next
	}
	database, space := xid("drop database shop"), xid("drop tablespace space")

	// The drop waits for a checkpoint, while another transaction commits.
	checkpointer := s.MustSQL(t, "postgres", "select pid from pg_stat_activity where backend_type = 'checkpointer'")[0][0]
	var pid int
	fmt.Sscan(checkpointer, &pid)
	busy := s.MustSQL(t, "postgres", "insert into log values (2) returning (pg_current_xact_id()::text::bigint + 1)")[0][0]
	noError(t, syscall.Kill(pid, syscall.SIGSTOP))
	dropped := make(chan error, 1)
	go func() {
		_, err := s.SQL(ctx, "postgres", "drop database other")
		dropped <- err
	}()
	err := s.WaitTrue(ctx, "select exists (select from pg_stat_activity where query = 'drop database other' and wait_event like 'Checkpoint%')")
	if err == nil {
		_, err = s.SQL(ctx, "postgres", "insert into log values (3)")
	}
	if killed := syscall.Kill(pid, syscall.SIGCONT); err != nil || killed != nil {
		t.Fatal(err, killed)
	}
	noError(t, <-dropped)
	caughtUp(t, n, s)

	dir := filepath.Join(t.TempDir(), "database")
	n.Must(t, "restore", dir, "--xid", database, "--before", "--quiet")
	if got := restoredServerOf(t, major, dir).MustSQL(t, "shop", "select count(*) from orders")[0][0]; got != "1000" {
		t.Errorf("the dropped database has %s rows, want 1000", got)
	}
	dir = filepath.Join(t.TempDir(), "space")
	n.Must(t, "restore", dir, "--xid", space, "--before", "--quiet")
	restoredServerOf(t, major, dir).MustSQL(t, "postgres", "create table t tablespace space as select 1")

	r := n.Run(ctx, "restore", filepath.Join(t.TempDir(), "other"), "--xid", busy, "--before", "--quiet")
	for _, text := range []string{`database "other"`, "other transactions committed during the drop", "--lsn"} {
		if r.Code == 0 || !strings.Contains(r.Stderr, text) {
			t.Errorf("exit code %d, and the message lacks %q: %s", r.Code, text, r.Stderr)
		}
	}
}
