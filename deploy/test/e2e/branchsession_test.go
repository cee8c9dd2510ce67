package e2e

import (
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/test/pgtest"
)

const whoAndWhere = "select session_user || ' ' || current_database()"

// withLogin replaces the user and the database of a connection string.
func withLogin(uri, user, database string) string {
	u, _ := url.Parse(uri)
	password, _ := u.User.Password()
	u.User, u.Path = url.UserPassword(user, password), "/"+database
	return u.String()
}

// loginNotices returns the notices that a new session gets.
func loginNotices(t *testing.T, uri string) (notices string) {
	t.Helper()
	config, err := pgconn.ParseConfig(uri)
	if err != nil {
		t.Fatal(err)
	}
	config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { notices += n.Message }
	conn, err := pgconn.ConnectConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	conn.Close(t.Context())
	return notices
}

func TestBranchSessions_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	shopPrimary(t, n)
	d, forwarder := newEndpoint(t, n, "--max-branches", "1", "--branch-idle", "1ms"), newEndpoint(t, n)
	dev, next := d.branch(n, "create", "dev"), d.branch(n, "create", "next")
	held := connectTo(t, withLogin(dev, "branch_dev", "postgres"))
	run := func(statements ...string) {
		t.Helper()
		for _, sql := range statements {
			if _, err := held.Exec(t.Context(), sql).ReadAll(); err != nil {
				t.Fatalf("%s: %v", sql, err)
			}
		}
	}

	for _, uri := range []string{dev, forwarder.through(dev)} {
		want(t, uri, whoAndWhere, "branch_dev shop")
		want(t, withLogin(uri, "app.dev", "postgres"), whoAndWhere, "app postgres")
		want(t, withLogin(uri, "app", "dev/shop"), whoAndWhere, "app shop")
	}
	want(t, withLogin(dev, "app.dev", "shop@now"), whoAndWhere, "app shop")

	// The endpoint's own connections can be terminated, and need no particular database.
	for i := range 3 {
		run("select pg_terminate_backend(pid) from pg_stat_activity where pid <> pg_backend_pid()", fmt.Sprintf("create table t%d ()", i))
	}
	run("create database copy template shop", "alter database shop rename to old", "drop database old", "alter database template1 allow_connections false")

	// A transaction keeps the branch awake, but an idle session does not.
	run("set synchronous_commit = off; set track_activities = off", "begin", "create table kept as select 1")
	queryFails(t, next, "select", "too many branches are awake")
	run("commit")
	eventually(t, "the idle branch makes room", func() (bool, string) {
		_, err := pgtest.Query(t.Context(), next, "select 1")
		return err == nil, fmt.Sprint(err)
	})
	if _, err := held.ReceiveMessage(t.Context()); err == nil || !strings.Contains(err.Error(), "to make room") {
		t.Errorf("the idle session ended with %v", err)
	}

	dev = forwarder.through(withLogin(dev, "branch_dev", "postgres"))
	if first, second := loginNotices(t, dev), loginNotices(t, dev); !strings.Contains(first, "unlogged") || second != "" {
		t.Errorf("after the sleep, the first session was told %q, and the second %q", first, second)
	}
	want(t, dev, "table kept", "1")
}

func TestUnloggedRowsKeepABranchAwake_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	shopPrimary(t, n)
	d := newEndpoint(t, n, "--max-branches", "1", "--branch-idle", "1ms")
	dev, next := d.branch(n, "create", "dev"), d.branch(n, "create", "next")
	other := withLogin(dev, "branch_dev", "postgres")
	nextWakes := func() (bool, string) {
		_, err := pgtest.Query(t.Context(), next, "select 1")
		return err == nil, fmt.Sprint(err)
	}

	mustQuery(t, other, "create unlogged table staged as select generate_series(1, 1000)")
	queryFails(t, next, "select", "unlogged rows")
	want(t, other, "select count(*) from staged", "1000")
	mustQuery(t, other, "truncate staged")
	eventually(t, "the branch makes room", nextWakes)

	mustQuery(t, dev, "alter system set work_mem = '7MB'")
	queryFails(t, next, "select", "ALTER SYSTEM")
	mustQuery(t, dev, "alter system reset work_mem")
	eventually(t, "the branch makes room again", nextWakes)
}
