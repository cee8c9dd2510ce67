package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/clone"
)

func TestSQLLimitsAndClients_Slow(t *testing.T) {
	t.Parallel()
	const maxServers = 4
	n := newNode(t)
	s := newPrimary(t)
	s.MustSQL(t, "postgres", "create database shop", "create database closed", "create database renamed", "alter role postgres password 'secret'",
		"create role app login password 'secret'", "create role other login password 'secret'", "create role limited login password 'secret'")
	s.MustSQL(t, "shop", "create table a as select generate_series(1, 100) i", "create table b as table a", "grant select on a, b to public")
	attach(t, n, s)
	for i := range 6 {
		s.MustSQL(t, "shop", fmt.Sprintf("select pg_create_restore_point('m%d')", i))
	}
	s.MustSQL(t, "postgres", "alter role limited connection limit 1 replication", "alter database closed allow_connections false",
		"alter database renamed rename to barred", "alter database postgres connection limit 0")
	loadHBA(t, s, "host barred all all reject\nhost all,replication all all md5")
	caughtUp(t, n, s)
	h := newCloneHome(t, n)
	p := startSQLProxy(t, n, h, "--max-servers", fmt.Sprint(maxServers))
	running := func() []clone.State {
		return slices.DeleteFunc(h.list(t), func(c clone.State) bool { return c.Stopped })
	}

	t.Run("limits of today", func(t *testing.T) {
		sessionAs(t, p.port, "limited", "shop@m0")
		for _, c := range [][4]string{
			{"limited", "shop@m1", "53300"}, {"app", "postgres@m0", "53300"}, {"postgres", "postgres@m0", "ok"}, {"postgres", "closed@m0", "55000"},
			{"app", "renamed@m0", "28000"}, {"limited", "shop", "42501", "replication=true options=--everpage.at=m0"},
		} {
			if got := loginState(t, p.port, c[0], c[1], c[3]); got != c[2] {
				t.Errorf("%s at %s: %s, want %s", c[0], c[1], got, c[2])
			}
		}
	})

	t.Run("channel binding and protocol 3.2", func(t *testing.T) {
		if out, err := s.Psql(t.Context(), conninfoAs(p.port, "app", "shop@m0", "sslmode=require channel_binding=require"), "select count(*) from a", nil); err != nil || out != "100\n" {
			t.Errorf("psql with channel binding: %q, error: %v", out, err)
		}
		conn := sessionAs(t, p.port, "app", "shop@m0", "min_protocol_version=3.2 max_protocol_version=3.2")
		sleep := conn.Exec(t.Context(), "select pg_sleep(600)")
		var err error
		done := make(chan struct{})
		go func() { defer close(done); _, err = sleep.ReadAll() }()
		eventually(t, "the statement is cancelled", func() (bool, string) {
			select {
			case <-done:
				return true, ""
			default:
				return false, fmt.Sprint(conn.CancelRequest(t.Context()))
			}
		})
		if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != "57014" || len(conn.SecretKey()) != 32 {
			t.Errorf("a cancelled statement with a key of %d bytes: %v", len(conn.SecretKey()), err)
		}
	})

	t.Run("pg_dump -j beside a writer", func(t *testing.T) {
		// The write comes between the export of the snapshot and its imports.
		writer := sessionAs(t, p.port, "postgres", "shop@m0")
		leader := sessionAs(t, p.port, "app", "shop@m0")
		results, err := leader.Exec(t.Context(), "begin isolation level repeatable read; select pg_export_snapshot()").ReadAll()
		noError(t, err)
		if _, err := writer.Exec(t.Context(), "create temp table x (); delete from a").ReadAll(); err != nil {
			t.Fatal(err)
		}
		dir := filepath.Join(t.TempDir(), "dump")
		if _, err := s.Client(t.Context(), "pg_dump", "-Fd", "-j2", "-Z0", "-f", dir, "--snapshot", string(results[1].Rows[0][0]), "-d", conninfoAs(p.port, "app", "shop@m0")); err != nil {
			t.Fatal(err)
		}
		files, _ := filepath.Glob(dir + "/*[0-9].dat")
		for _, file := range files {
			if b, err := os.ReadFile(file); err != nil || !strings.Contains(string(b), "\n100\n") {
				t.Errorf("%s lacks rows: %q, error: %v", file, b, err)
			}
		}
		if len(files) != 2 {
			t.Errorf("the dump has the tables %q", files)
		}
		// Another session of the role does not see what was written.
		want(t, conninfoAs(p.port, "app", "shop@m0"), "select count(*) from a", "100")
	})

	t.Run("idle servers make room", func(t *testing.T) {
		for range maxServers {
			mustQuery(t, conninfoAs(p.port, "app", "shop@m1"), "create temp table x ()")
		}
		want(t, conninfoAs(p.port, "other", "shop@m2"), "select count(*) from a", "100")
		// Those that were written to are all still there.
		var m1 struct{ LSN string }
		noError(t, n.JSON(t.Context(), &m1, "lsn", "--name", "m1"))
		written := slices.DeleteFunc(h.list(t), func(c clone.State) bool { return c.LSN.String() != m1.LSN })
		if len(running()) > maxServers || len(written) != maxServers {
			t.Errorf("%d servers run, and the clones are %+v", len(running()), h.list(t))
		}
	})

	t.Run("concurrent sessions", func(t *testing.T) {
		second := startSQLProxy(t, n, h, "--max-servers", fmt.Sprint(maxServers))
		connectAll := func(roles []string, ports ...int) (admitted int) {
			var mu sync.Mutex
			var all sync.WaitGroup
			for i := range 6 {
				all.Go(func() {
					conn, err := pgconn.Connect(t.Context(), conninfoAs(ports[i%len(ports)], roles[i%len(roles)], fmt.Sprint("shop@m", i)))
					if err == nil {
						t.Cleanup(func() { conn.Close(context.Background()) })
						mu.Lock()
						defer mu.Unlock()
						admitted++
					}
				})
			}
			all.Wait()
			return admitted
		}
		if got := connectAll([]string{"app"}, p.port); got != maxServers/2 {
			t.Errorf("one role got %d servers, want %d", got, maxServers/2)
		}
		want(t, conninfoAs(p.port, "other", "shop@m5"), "select count(*) from a", "100")
		connectAll([]string{"other", "postgres", "limited"}, p.port, second.port)
		if got := running(); len(got) > maxServers {
			t.Errorf("%d servers run, want at most %d", len(got), maxServers)
		}
	})
}
