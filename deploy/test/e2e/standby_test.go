package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// pg_basebackup makes a standby of a primary that it never talks to, and the standby goes on with the WAL that the nodes have.
func TestBaseBackupOfNow_Slow(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	n := newNode(t)
	primary := shopPrimary(t, n)
	primary.MustSQL(t, "shop", "alter role app replication", "create table later as select 1 as a", "checkpoint", "insert into later values (2)")
	caughtUp(t, n, primary)
	dir := filepath.Join(t.TempDir(), "standby")
	from := fmt.Sprintf("host=127.0.0.1 port=%d user=app password=changed", newCloneHome(t, n).serveSQL(t, n))
	if out, err := primary.Client(ctx, "pg_basebackup", "-D", dir, "-d", from, "-X", "stream", "-R"); err != nil {
		t.Fatalf("%s, %v", out, err)
	}
	if out, err := primary.Client(ctx, "pg_verifybackup", dir); err != nil {
		t.Errorf("%s, %v", out, err)
	}
	s := openServer(t, dir, pgtest.Config{Dir: t.TempDir()})
	for _, sql := range []string{"insert into later values (3)", "select pg_switch_wal()", "insert into later values (4)"} {
		primary.MustSQL(t, "shop", sql)
		want := primary.MustSQL(t, "shop", "select max(a) from later")[0][0]
		eventually(t, "the standby follows", func() (bool, string) {
			got, err := s.Value(ctx, "shop", "select max(a) || ' ' || pg_is_in_recovery() || ' ' || (select status from pg_stat_wal_receiver) from later")
			return got == want+" true streaming", fmt.Sprintf("%q, %v", got, err)
		})
	}
}

// A new standby comes from the nodes, without a base backup, and follows its primary by streaming, or by what the nodes have.
func TestNewStandby_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	primary := shopPrimary(t, n)
	primary.MustSQL(t, "shop", "create table later as select 1 as a", "checkpoint", "insert into later values (2)")
	caughtUp(t, n, primary)
	for _, c := range []struct {
		name string
		args []string
	}{
		{"streaming", []string{"--primary", fmt.Sprintf("host=127.0.0.1 port=%d user=postgres", primary.Port())}},
		{"fetching", nil},
	} {
		dir := filepath.Join(t.TempDir(), c.name)
		n.Must(t, append([]string{"restore", dir, "--standby"}, c.args...)...)
		s := openServer(t, dir, pgtest.Config{Dir: t.TempDir()})
		primary.MustSQL(t, "shop", "insert into later select max(a) + 1 from later")
		want := primary.MustSQL(t, "shop", "select max(a) from later")[0][0]
		caughtUp(t, n, primary)
		eventually(t, c.name+" follows", func() (bool, string) {
			got, err := s.Value(t.Context(), "shop", "select max(a) || ' ' || pg_is_in_recovery() from later")
			return got == want+" true", fmt.Sprintf("%q, %v", got, err)
		})
	}
	// So does a mounted one, at once.
	h := newCloneHome(t, n)
	c := h.create(t, "follower", "--standby")
	primary.MustSQL(t, "shop", "insert into later select max(a) + 1 from later")
	newest := primary.MustSQL(t, "shop", "select max(a) from later")[0][0]
	caughtUp(t, n, primary)
	eventually(t, "a mounted standby follows", func() (bool, string) {
		got, err := pgtest.Query(t.Context(), c.URI, "select max(a) || ' ' || pg_is_in_recovery() from later")
		return got == newest+" true", fmt.Sprintf("%q, %v", got, err)
	})

	// A standby opens where it thinks that the WAL ends. So only a file that doesn't exist may be called missing.
	fetch := func(n *nodetest.Node, name string, code int) {
		t.Helper()
		path := filepath.Join(t.TempDir(), "file")
		if r := n.Run(t.Context(), "wal", "fetch", name, path, "--wait", "1s"); r.Code != code {
			t.Errorf("wal fetch %s: exit code %d, want %d: %s", name, r.Code, code, r.Stderr)
		}
		if info, err := os.Stat(path); (code == 0 && (err != nil || info.Size() != 16<<20)) || (code != 0 && err == nil) {
			t.Errorf("wal fetch %s: %v, %v", name, info, err)
		}
	}
	fetch(n, "000000010000000000000003", 0)
	fetch(n, "000000010000000000000001", 126) // it was before the base backup
	fetch(n, "0000000100000000000000FF", 1)
	fetch(n, "00000002.history", 1)
	fetch(n, "nonsense", 126)
	recoveryIsCutOff(t, n, primary)
	n.Kill9()
	fetch(n, "0000000100000000000000FF", 126)
}

// recoveryIsCutOff kills the node while a server recovers to the end of the WAL. The server must end instead of opening, and finish when the node is back.
func recoveryIsCutOff(t *testing.T, n *nodetest.Node, primary *pgtest.Server) {
	ctx := t.Context()
	dir := filepath.Join(t.TempDir(), "recovering")
	n.Must(t, "restore", dir, "--standby")
	noError(t, os.Rename(filepath.Join(dir, "standby.signal"), filepath.Join(dir, "recovery.signal")))
	primary.MustSQL(t, "shop", "select pg_switch_wal()", "insert into later values (100)")
	last := primary.MustSQL(t, "shop", "select pg_walfile_name(pg_current_wal_lsn())")[0][0]
	caughtUp(t, n, primary)

	// Before the last segment the command makes the file "held", and goes on when the test has renamed it to "cut".
	command := fmt.Sprintf(`if [ %%f = %s ] && [ ! -e cut ]; then touch held; while [ -e held ]; do sleep 0.1; done; export EVERPAGE_WAIT=1s; fi; %s wal fetch --server %s %%f "%%p"`,
		last, everpage, n.Address())
	s := openServer(t, dir, pgtest.Config{Dir: t.TempDir(), Settings: map[string]string{"restore_command": command}})
	eventually(t, "recovery asks for the last segment", func() (bool, string) {
		_, err := os.Stat(filepath.Join(dir, "held"))
		return err == nil, s.LogTail()
	})
	n.Kill9()
	noError(t, os.Rename(filepath.Join(dir, "held"), filepath.Join(dir, "cut")))
	eventually(t, "the server ends", func() (bool, string) { return !s.Running(), s.LogTail() })
	if log, err := os.ReadFile(s.LogFile()); err != nil || !strings.Contains(string(log), `could not restore file "`+last) || strings.Contains(string(log), "selected new timeline") {
		t.Errorf("the server did not stop at segment %s: %s, error: %v", last, log, err)
	}

	noError(t, n.StartAgain(ctx))
	waitState(t, n, "streaming", "")
	noError(t, s.StartAgain(ctx))
	eventually(t, "the server opens with all rows", func() (bool, string) {
		got, err := s.Value(ctx, "shop", "select max(a) || ' ' || pg_is_in_recovery() from later")
		return got == "100 false", fmt.Sprintf("%q, %v", got, err)
	})
}
