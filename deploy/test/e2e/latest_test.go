package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// pauseBackend stops the process of a server that has a backend type, until resume is called or the test ends.
func pauseBackend(t *testing.T, s *pgtest.Server, backendType string) (resume func()) {
	t.Helper()
	var rows [][]string
	eventually(t, "one "+backendType+" is idle", func() (bool, string) {
		rows = s.MustSQL(t, "postgres", "select pid from pg_stat_activity where wait_event_type = 'Activity' and backend_type = '"+backendType+"'")
		return len(rows) == 1, fmt.Sprint(rows)
	})
	pid, err := strconv.Atoi(rows[0][0])
	if err == nil {
		err = syscall.Kill(pid, syscall.SIGSTOP)
	}
	noError(t, err)
	resume = sync.OnceFunc(func() { _ = syscall.Kill(pid, syscall.SIGCONT) })
	t.Cleanup(resume)
	return resume
}

func flushPartOfARecord(t *testing.T, s *pgtest.Server) {
	t.Helper()
	// The WAL writer flushes full pages only, so it stops within this record of an open transaction.
	noError(t, connectTo(t, s.URI("postgres")).Exec(t.Context(), "begin; select pg_logical_emit_message(true, '', repeat('x', 20000))").Close())
	eventually(t, "the full pages are flushed", func() (bool, string) {
		return mustQuery(t, s.URI("postgres"), "select pg_current_wal_insert_lsn() - pg_current_wal_flush_lsn() < 8192") == "t", ""
	})
}

// mustBeCurrent checks that a command succeeds without a warning, and prints a text.
func mustBeCurrent(t *testing.T, n *nodetest.Node, text string, args ...string) {
	t.Helper()
	r := n.Run(t.Context(), append(args, "--timeout", "1m")...)
	if r.Code != 0 || strings.Contains(r.Stderr, "warning") || !strings.Contains(r.Stdout, text) {
		t.Errorf("everpage %q: exit code %d, want %q and no warning:\n%s%s", args, r.Code, text, r.Stdout, r.Stderr)
	}
}

func TestLatestHasEveryCommit_Slow(t *testing.T) {
	t.Parallel()
	s, n := newPrimary(t, map[string]string{"autovacuum": "off"}), newNode(t, "--store", "file://"+t.TempDir())
	s.MustSQL(t, "postgres", "create table t (i int)", "create role reader superuser login password 'secret'")
	attach(t, n, s)
	commit := func(t *testing.T) (xid string) {
		return s.MustSQL(t, "postgres", "set synchronous_commit = off", "insert into t values (1) returning xmin::text")[0][0]
	}
	first := commit(t)
	behind := []string{"did not catch up", "may lack commits after"}

	t.Run("asynchronous commits", func(t *testing.T) {
		mustBeCurrent(t, n, first, "lsn", "--xid", first)
		for _, target := range []string{"latest", "now"} {
			mustBeCurrent(t, n, " "+commit(t)+" ", "lsn", target)
		}
		xid := commit(t)
		mustBeCurrent(t, n, " "+xid+" ", "lsn", s.MustSQL(t, "postgres", "select now()::text")[0][0])
		s.MustSQL(t, "postgres", "set synchronous_commit = off", "create table fresh ()")
		mustBeCurrent(t, n, "fresh", "changes")
	})
	t.Run("branches and the SQL endpoint", func(t *testing.T) {
		const count = "select count(*) from t"
		d := newEndpoint(t, n)
		commit(t)
		dev := d.branch(n, "create", "dev")
		want(t, dev, count, mustQuery(t, s.URI("postgres"), count))
		mustBeCurrent(t, n, " "+mustQuery(t, dev, "insert into t values (2) returning xmin")+" ", "lsn", "--source", "dev")
		for range 2 {
			commit(t)
			want(t, "postgresql://reader:secret@"+d.address()+"/postgres%40latest", count, mustQuery(t, s.URI("postgres"), count))
		}
	})
	t.Run("position at a page header", func(t *testing.T) {
		s.MustSQL(t, "postgres", "select pg_switch_wal()")
		mustBeCurrent(t, n, "", "lsn")
	})
	t.Run("unflushed WAL", func(t *testing.T) {
		pauseBackend(t, s, "background writer")
		flushPartOfARecord(t, s)
		resume := pauseBackend(t, s, "walwriter")
		s.MustSQL(t, "postgres", "begin", "insert into t values (0)", "rollback")
		mustBeCurrent(t, n, "", "lsn")
		xid := commit(t)
		refused(t, n, 5, behind, "lsn", "--timeout", "3s")
		resume()
		mustBeCurrent(t, n, " "+xid+" ", "lsn")
	})
	t.Run("late WAL", func(t *testing.T) {
		resume := pauseBackend(t, s, "walsender")
		xid := commit(t)
		for _, command := range [][]string{{"rel", "size", "t"}, {"changes"}, {"diff", "t", "--from", "xid-" + first}} {
			r := n.Run(t.Context(), append(command, "--timeout", "3s")...)
			_, suggested, found := strings.Cut(r.Stderr, "by the target ")
			if r.Code != 5 || !found {
				t.Fatalf("everpage %q while the node lags: exit code %d\n%s", command, r.Code, r.Stderr)
			}
			mustBeCurrent(t, n, "", append(command, strings.Fields(suggested)...)...)
		}
		mustBeCurrent(t, n, first, "lsn", "--xid", first)
		dir := filepath.Join(t.TempDir(), "copy")
		for _, command := range [][]string{{"restore", dir}, {"branch", "create", "late"}, {"clone", "create", "late", "--clones", newCloneHome(t, n).Dir}} {
			refused(t, n, 5, append(behind, "--lsn"), append(command, "--timeout", "3s")...)
		}
		refused(t, n, 5, []string{"by the target --to "},
			"bisect", "--query", "select 1", "--from", "xid-"+first, "--clones", t.TempDir(), "--timeout", "3s")
		refused(t, n, 5, []string{"lacks the latest commits"}, "backup", "now", "--timeout", "3s")
		resume()
		mustBeCurrent(t, n, xid, "lsn", "--xid", xid)
	})
	t.Run("replication connections only", func(t *testing.T) {
		s.MustSQL(t, "postgres", "alter system set synchronous_commit = off")
		conn := connectTo(t, s.URI("postgres"))
		rules := "local replication all trust\nhost replication all all trust\n"
		noError(t, os.WriteFile(filepath.Join(s.DataDir(), "pg_hba.conf"), []byte(rules), 0o600))
		s.MustSQL(t, "postgres", "select pg_reload_conf()")
		eventually(t, "SQL connections are refused", func() (bool, string) {
			_, err := pgtest.Query(t.Context(), s.URI("postgres"), "select 1")
			return err != nil, ""
		})
		noError(t, conn.Exec(t.Context(), "set synchronous_commit = on; create table last ()").Close())
		mustBeCurrent(t, n, "last", "rel", "find", "last")
	})
	t.Run("stopped primary", func(t *testing.T) {
		noError(t, s.Stop(t.Context(), pgtest.Fast))
		notAsked := []string{"could not be asked", "may lack commits after"}
		refused(t, n, 0, notAsked, "changes", "--quiet")
		refused(t, n, 3, notAsked, "lsn", "--xid", "99999")
		mustBeCurrent(t, n, first, "lsn", "--xid", first)

		dir := filepath.Join(t.TempDir(), "copy")
		r := n.Run(t.Context(), "restore", dir, "--time", timeText(time.Now()))
		if r.Code != 5 || !strings.Contains(r.Stderr, "commits may be missing") {
			t.Fatalf("a restore to a time of which the node knows nothing: exit code %d\n%s", r.Code, r.Stderr)
		}
		known := strings.Split(r.Stderr, "'")[1]
		n.Must(t, "restore", dir, "--time", known)
		n.Must(t, "lsn", "--time", "now")
		refused(t, n, 0, notAsked, "changes", "--to", timeText(time.Now()))
	})
}

func TestTargetsUnderRetention_Slow(t *testing.T) {
	t.Parallel()
	s, n := newPrimary(t), newNode(t, "--gc-grace", "1s")
	attach(t, n, s)
	early := s.MustSQL(t, "postgres", "select now()::text")[0][0]
	s.MustSQL(t, "postgres", "create table t (i int)", "insert into t values (1)")
	caughtUp(t, n, s)
	n.Must(t, "retention", "set", "7d", "--yes")
	n.Must(t, "gc")
	if w := windowOf(t, n); w.Planned != 0 {
		t.Errorf("the horizon has moved within the retention period: %+v", w)
	}
	for _, command := range [][]string{{"lsn"}, {"keep", "add", "old"}, {"branch", "create", "old"}, {"changes", "--from"}} {
		refused(t, n, 4, []string{"before the base backup"}, append(command, "1 year ago")...)
	}
	n.Must(t, "lsn", early)
}

func TestAnswersNameTheirSource_Slow(t *testing.T) {
	t.Parallel()
	n, billing := newNode(t), newPrimary(t)
	attach(t, n, newPrimary(t))
	silent := func(args ...string) {
		t.Helper()
		if r := n.Run(t.Context(), args...); r.Code != 0 || strings.Contains(r.Stderr, "source") {
			t.Errorf("everpage %q: exit code %d\n%s", args, r.Code, r.Stderr)
		}
	}
	silent("changes")
	attach(t, n.Source("billing"), billing)
	silent("changes", "--source", "default")
	const note = "this is about source default only"
	for _, args := range [][]string{{"lsn"}, {"keep", "list", "-o", "json"}, {"retention", "show"}} {
		refused(t, n, 0, []string{note, "billing"}, args...)
	}
	billing.MustSQL(t, "postgres", "create table invoices as select 1 id", "drop table invoices")
	for command, code := range map[string]int{"changes": 0, "changes --to now": 0, "rel find invoices": 3} {
		r := n.Run(t.Context(), strings.Fields(command)...)
		_, suggested, found := strings.Cut(r.Stderr, "\n  everpage ")
		if r.Code != code || !found || !strings.Contains(r.Stderr, note) {
			t.Fatalf("everpage %s: exit code %d\n%s", command, r.Code, r.Stderr)
		}
		suggested, _, _ = strings.Cut(strings.ReplaceAll(suggested, "'", ""), "\n")
		mustBeCurrent(t, n, "invoices", strings.Fields(suggested)...)
	}
}
