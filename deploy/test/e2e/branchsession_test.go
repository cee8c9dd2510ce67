package e2e

import (
	"fmt"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"syscall"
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
	noError(t, err)
	config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { notices += n.Message }
	conn, err := pgconn.ConnectConfig(t.Context(), config)
	noError(t, err)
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

func TestBranchOutlastsARestartOfItsEndpoint_Slow(t *testing.T) {
	t.Parallel()
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP) // under nohup, the endpoint would otherwise inherit that it is ignored
	defer signal.Stop(hangups)
	n := newNode(t)
	shopPrimary(t, n).MustSQL(t, "postgres", "create unlogged table inherited (id serial primary key, p point)", "create index on inherited using gist (p)")
	for name, flags := range map[string][]string{"plain": nil, "small": {"--branch-disk", "256MB"}} {
		d := newEndpoint(t, n, flags...)
		dev := withLogin(d.branch(n, "create", name), "branch_"+name, "postgres")
		const fill = "insert into inherited (p) select point(i, i) from generate_series(1, 20000) i"
		const check = `select (select count(*) from inherited where p <@ box '(0,0),(99999,99999)')
			|| ' ' || (select max(id) from inherited) || ' ' || (select count(*) from own) || ' ' || current_setting('work_mem')`
		mustQuery(t, dev, "create unlogged table own as select generate_series(1, 1000)")
		mustQuery(t, dev, "alter system set work_mem = '7MB'")
		mustQuery(t, dev, "alter database postgres set enable_seqscan = off")
		for i, stop := range []syscall.Signal{syscall.SIGTERM, syscall.SIGHUP} {
			round := i + 1
			mustQuery(t, dev, fill)
			noError(t, connectTo(t, dev).Exec(t.Context(), "begin; insert into own values (0)").Close())
			d.stop(stop)
			d.start()
			if notices := loginNotices(t, dev); notices != "" {
				t.Errorf("the first session was told %q", notices)
			}
			want(t, dev, check, fmt.Sprintf("%d %[1]d 1000 7MB", round*20000))
		}

		// Another endpoint has written meanwhile, so the files no longer fit.
		d.stop(syscall.SIGTERM)
		other := newEndpoint(t, n)
		mustQuery(t, other.through(dev), "create table later ()")
		other.stop(syscall.SIGTERM)
		d.start()
		want(t, dev, "select count(*) from own", "0")
	}
}

func TestBranchOutlastsTheDrainOfItsNode_Slow(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	n := nodes[0]
	shopPrimary(t, n)
	dev := withLogin(newEndpoint(t, n).branch(n, "create", "dev"), "branch_dev", "postgres")
	mustQuery(t, dev, "create unlogged table own as select generate_series(1, 1000)")
	mustQuery(t, dev, "alter system set work_mem = '7MB'")
	session := connectTo(t, dev)

	n.Must(t, "node", "drain", "node3")
	eventually(t, "the branch's server has stopped", func() (bool, string) { return session.Ping(t.Context()) != nil, "" })
	eventually(t, "node3 is removed", succeeds(t, n, "node", "remove", "node3"))
	nodes[2].Kill9()
	mustQuery(t, dev, "create table later ()")
	want(t, dev, "select count(*) || ' ' || current_setting('work_mem') from own", "1000 7MB")
}

func TestNewBranchHasTheLatestSettings_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	s := shopPrimary(t, n)
	d := newEndpoint(t, n)
	want(t, d.branch(n, "create", "first"), "show work_mem", "4MB")
	s.MustSQL(t, "postgres", "alter system set work_mem = '9MB'", "select pg_reload_conf()")
	s.MustSQL(t, "postgres", "create table after_reload ()")
	want(t, d.branch(n, "create", "second"), "show work_mem", "9MB")
}

func TestKeptCloneHoldsItsBranch_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	shopPrimary(t, n)
	d := newEndpoint(t, n)
	mustQuery(t, d.branch(n, "create", "dev"), "create table t ()")
	n.Must(t, "clone", "create", "mine", "--source", "dev", "--clones", d.home.Dir)
	for _, command := range []string{"reset", "rm"} {
		refused(t, n, 1, []string{"clone mine", "--abandon-mounts"}, "branch", command, "dev")
	}
	n.Must(t, "clone", "hydrate", "mine", "--clones", d.home.Dir)
	d.branch(n, "reset", "dev")
}

func TestEndpointEndsBeforeItsNode_Slow(t *testing.T) {
	t.Parallel()
	endpoint := fmt.Sprint("127.0.0.1:", freePort(t))
	n := newNode(t, "--sql", endpoint, "--clones", newCloneHome(t, newNode(t)).Dir)
	shopPrimary(t, n)
	dev := strings.TrimSpace(n.Must(t, "branch", "create", "dev", "--endpoint", endpoint))
	mustQuery(t, dev, "create unlogged table staged as select 1")
	mustQuery(t, dev, "set synchronous_commit = off; create table late as select 2")
	noError(t, n.Stop())
	noError(t, n.StartAgain(t.Context()))
	eventually(t, "the branch has all rows", func() (bool, string) {
		got, err := pgtest.Query(t.Context(), dev, "select (table staged) + (table late)")
		return got == "3", fmt.Sprint(got, err)
	})
}
