package e2e

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// sqlEndpoint is an everpage sql that a test may stop and start again, with clones of its own.
type sqlEndpoint struct {
	t    *testing.T
	home cloneHome
	port int
	args []string
	log  string

	binary  string
	wrapper []string  // a command that runs the binary
	cmd     *exec.Cmd // nil while it is stopped
	flag    string    // by which an earlier release names the endpoint
}

func newEndpoint(t *testing.T, n *nodetest.Node, args ...string) *sqlEndpoint {
	t.Helper()
	return newEndpointIn(t, n, newCloneHome(t, n), everpage, args...)
}

// newEndpointIn is newEndpoint with given clones and a given binary.
func newEndpointIn(t *testing.T, n *nodetest.Node, home cloneHome, binary string, args ...string) *sqlEndpoint {
	t.Helper()
	d := &sqlEndpoint{t: t, home: home, binary: binary, port: freePort(t), log: filepath.Join(t.TempDir(), "endpoint.log")}
	d.args = append([]string{"sql", "--listen", d.address(), "--clones", d.home.Dir, "--server", n.Address()}, args...)
	t.Cleanup(func() {
		d.stop(syscall.SIGTERM)
		if t.Failed() {
			b, _ := os.ReadFile(d.log)
			t.Logf("the endpoint at %s:\n%s", d.address(), b[max(0, len(b)-8000):])
		}
	})
	d.start()
	return d
}

func (d *sqlEndpoint) address() string { return fmt.Sprint("127.0.0.1:", d.port) }

func (d *sqlEndpoint) start() {
	d.t.Helper()
	log, err := os.OpenFile(d.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	noError(d.t, err)
	defer log.Close()
	before, _ := os.ReadFile(d.log)
	line := slices.Concat(d.wrapper, []string{d.binary}, d.args)
	d.cmd = exec.Command(line[0], line[1:]...)
	d.cmd.Stderr = log
	noError(d.t, d.cmd.Start())
	eventually(d.t, "the endpoint listens", func() (bool, string) {
		b, _ := os.ReadFile(d.log)
		return strings.Contains(string(b[len(before):]), "listen="), string(b[len(before):])
	})
}

func (d *sqlEndpoint) stop(signal syscall.Signal) {
	if d.cmd == nil {
		return
	}
	if err := errors.Join(d.cmd.Process.Signal(signal), d.cmd.Process.Signal(syscall.SIGCONT), d.cmd.Wait()); err != nil && signal != syscall.SIGKILL {
		d.t.Errorf("everpage sql: %v", err)
	}
	d.cmd = nil
}

// branch runs a subcommand that prints a connection string.
func (d *sqlEndpoint) branch(n *nodetest.Node, args ...string) string {
	d.t.Helper()
	return strings.TrimSpace(n.Must(d.t, append([]string{"branch", cmp.Or(d.flag, "--endpoint"), d.address()}, args...)...))
}

// through is a connection string with this endpoint in it.
func (d *sqlEndpoint) through(uri string) string {
	u, _ := url.Parse(uri)
	u.Host = d.address()
	return u.String()
}

// writers names the clones that serve branches at this endpoint.
func (d *sqlEndpoint) writers() (names []string) {
	dirs, _ := filepath.Glob(filepath.Join(d.home.Dir, "branch-*"))
	for _, dir := range dirs {
		names = append(names, filepath.Base(dir))
	}
	return names
}

type listedBranch struct {
	Name, Parent, State, Door, Owner string
	Depth                            int
	Number                           uint32
	Bytes                            uint64
	StoreBytes                       uint64 `json:"store_bytes"`
}

func branchList(t *testing.T, n *nodetest.Node, args ...string) map[string]listedBranch {
	t.Helper()
	var list struct{ Branches []listedBranch }
	noError(t, n.JSON(t.Context(), &list, append([]string{"branch", "list"}, args...)...))
	byName := map[string]listedBranch{}
	for _, b := range list.Branches {
		byName[b.Name] = b
	}
	return byName
}

func waitBranch(t *testing.T, n *nodetest.Node, name, state string) {
	t.Helper()
	eventually(t, fmt.Sprintf("branch %s is %s", name, state), func() (bool, string) {
		b := branchList(t, n)[name]
		return b.State == state, fmt.Sprintf("%+v", b)
	})
}

func mustQuery(t *testing.T, uri, sql string) string {
	t.Helper()
	value, err := pgtest.Query(t.Context(), uri, sql)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return value
}

// queryFails checks that a connection or its statement fails with a text.
func queryFails(t *testing.T, uri, sql, text string) {
	t.Helper()
	if value, err := pgtest.Query(t.Context(), uri, sql); err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("%s: got %q and error %v, want an error with %q", sql, value, err, text)
	}
}

func connectTo(t *testing.T, uri string) *pgconn.PgConn {
	t.Helper()
	conn, err := pgconn.Connect(t.Context(), uri)
	noError(t, err)
	t.Cleanup(func() { conn.Conn().Close() })
	return conn
}

func scriptFile(t *testing.T, sql string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "init.sql")
	noError(t, os.WriteFile(path, []byte(sql), 0o644))
	return path
}

const countOrders = "select count(*) from orders"

func TestBranchLifecycle(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	s := shopPrimary(t, n)
	d := newEndpoint(t, n, "--branch-idle", "1s")

	dev := d.branch(n, "create", "dev", "--name", "before_accident")
	if b := branchList(t, n)["dev"]; b.State != "asleep" || b.Parent != "default" || len(d.writers()) > 0 {
		t.Errorf("a new branch: %+v, with the servers %v", b, d.writers())
	}
	want(t, dev, countOrders, "1000")
	want(t, dev, "show max_worker_processes", "8")
	want(t, dev, "select count(rolpassword) from pg_authid", "0")
	mustQuery(t, dev, "delete from orders where id > 900")
	mustQuery(t, dev, "select pg_create_restore_point('past')")
	accident := mustQuery(t, dev, "with gone as (delete from orders where id > 700) select txid_current()")
	mustQuery(t, dev, "set synchronous_commit = off; create table notes as select 'kept' as note")
	want(t, s.URI("shop"), countOrders, "0")

	waitBranch(t, n, "dev", "asleep")
	eventually(t, "a sleeping branch has no server", func() (bool, string) { return len(d.writers()) == 0, fmt.Sprint(d.writers()) })
	want(t, dev, "select note || (select count(*) from orders) from notes", "kept700")
	if again := d.branch(n, "url", "dev"); again != dev {
		t.Errorf("branch url printed %s, and create %s", again, dev)
	}
	queryFails(t, strings.Replace(dev, "@", "x@", 1), "select", "password authentication failed")
	want(t, withLogin(dev, "app.dev", "postgres"), whoAndWhere, "app postgres")

	t.Run("history", func(t *testing.T) {
		of := n.Source("dev")
		want(t, dev+"@past", countOrders, "900")
		want(t, dev+"@now", countOrders, "700")
		queryFails(t, dev+"@before_accident", "select", "before")
		wantText(t, of.Must(t, "changes", "--xid", accident, "--clones", d.home.Dir), "id=701")
		wantText(t, of.Must(t, "du"), "notes")
		of.Must(t, "info")
		refused(t, of, 2, []string{"is a branch"}, "status")
		dir := filepath.Join(d.home.Dir, ".restored")
		of.Must(t, "restore", dir, "--name", "past")
		restored, err := pgtest.Open(t.Context(), dir, pgtest.Config{})
		noError(t, err)
		defer restored.Close()
		want(t, restored.URI("shop"), countOrders, "900")
		of.Must(t, "undo", "--xid", accident, "--into", dev, "--apply", "--clones", d.home.Dir)
		want(t, dev, countOrders, "900")
		n.Must(t, "lsn") // a branch is no second source
	})

	t.Run("children", func(t *testing.T) {
		mustQuery(t, dev, "delete from orders where id > 500")
		child, early := d.branch(n, "create", "child", "--from", "dev"), d.branch(n, "create", "early", "--from", "dev", "past")
		mustQuery(t, dev, "delete from orders where id > 400")
		mustQuery(t, child, "delete from orders where id <= 50")
		grandchild := d.branch(n, "create", "grandchild", "--from", "child")
		for uri, count := range map[string]string{dev: "400", child: "450", early: "900", grandchild: "450"} {
			want(t, uri, countOrders, count)
		}
		if b := branchList(t, n)["grandchild"]; b.Depth != 2 || b.Parent != "child" {
			t.Errorf("listed as %+v", b)
		}
		refused(t, n, 1, []string{"child", "early"}, "branch", "rm", "dev")
		want(t, d.branch(n, "reset", "child"), countOrders, "500")
		want(t, d.branch(n, "restore", "grandchild", "latest"), countOrders, "450")
		refused(t, n, 1, []string{"dev"}, "source", "rm", "default", "--yes")
		n.Must(t, "branch", "rm", "grandchild")
		queryFails(t, grandchild, "select", "password authentication failed")

		session := connectTo(t, child)
		if again := d.branch(n, "reset", "child"); again != child {
			t.Errorf("the connection string has changed from %s to %s", child, again)
		}
		if _, err := session.Exec(t.Context(), "delete from orders").ReadAll(); err == nil {
			t.Error("a session from before the reset has committed")
		}
		want(t, child, countOrders, "500")
		want(t, d.branch(n, "reset", "child", "latest"), countOrders, "400")
		n.Must(t, "branch", "rm", "child")
		n.Must(t, "branch", "rm", "early")
		want(t, d.branch(n, "reset", "dev", "latest"), countOrders, "0")
	})

	t.Run("errors", func(t *testing.T) {
		create := func(args ...string) []string {
			return append([]string{"branch", "create", "--endpoint", d.address()}, args...)
		}
		refused(t, n, 1, []string{"already exists"}, create("dev")...)
		refused(t, n, 1, []string{"name of a source"}, create("default")...)
		refused(t, n, 1, []string{"dev"}, "attach", newPrimary(t).URI("postgres"), "--source", "dev")
		refused(t, n, 2, []string{"invalid branch name"}, create("1/dev")...)
		refused(t, n, 3, []string{`"nobody" does not exist`}, create("x", "--from", "nobody")...)
		refused(t, n, 3, []string{`"nothing" does not exist`}, create("x", "--dbname", "nothing")...)
		refused(t, n, 1, []string{"line 2", `"nothing" does not exist`, "was not created"}, create("x", "--init", scriptFile(t, "select 1;\ntable nothing"))...)
		refused(t, n, 1, []string{"transaction open", "was not created"}, create("x", "--init", scriptFile(t, "begin; delete from orders"))...)
		refused(t, n, 5, []string{"everpage sql", "was not created"}, "branch", "create", "x", "--init", scriptFile(t, "select 1"), "--endpoint", fmt.Sprint("127.0.0.1:", freePort(t)))
		refused(t, n, 3, []string{`"x" does not exist`}, "branch", "rm", "x")
		n.Must(t, "branch", "rm", "x", "--if-exists")

		bare := newEndpoint(t, n, "--pg-bin", t.TempDir())
		lacking := bare.branch(n, "create", "lacking")
		queryFails(t, lacking, "select", "postgres")
		want(t, d.through(lacking), countOrders, "0")
		n.Must(t, "branch", "rm", "lacking")

		brief := d.branch(n, "create", "brief", "--ttl", "1s")
		waitBranch(t, n, "brief", "expired")
		queryFails(t, brief, "select", "expired")
		refused(t, n, 1, []string{"expired"}, create("x", "--from", "brief")...)
		n.Must(t, "branch", "rm", "brief")
		if list := branchList(t, n); len(list) != 1 || len(bare.writers()) > 0 {
			t.Errorf("left over: %+v and the servers %v", list, bare.writers())
		}
	})

	mustQuery(t, dev, "insert into orders values (1, 'acknowledged')")
	n.Kill9()
	refused(t, n, 5, nil, "branch", "create", "x", "--timeout", "1s")
	d.stop(syscall.SIGKILL)
	noError(t, n.StartAgain(t.Context()))
	d.start()
	want(t, dev, "select what from orders", "acknowledged")
	n.Must(t, "branch", "rm", "dev")
	eventually(t, "nothing is left of the branches", func() (bool, string) {
		logs, _ := filepath.Glob(filepath.Join(n.Data(), "branch-wal", "*"))
		return len(logs)+len(d.writers()) == 0, fmt.Sprint(logs, d.writers())
	})
}

// On three nodes and with two endpoints, a branch has one writer, and only what a majority has is acknowledged.
func TestBranchHasOneWriter_Slow(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3, "--dead-after", "1h")
	n := nodes[0]
	shopPrimary(t, n)
	settled(t, n, map[string]int{"node2": 8, "node3": 8})
	all := []string{"--server", (&nodetest.Cluster{Nodes: nodes}).Addresses()}
	first, second := newEndpoint(t, n, all...), newEndpoint(t, n, all...)
	uri := first.branch(n, "create", "dev")
	const ids = "select string_agg(id::text, ',' order by id) from orders"
	signal := func(s syscall.Signal, nodes ...*nodetest.Node) {
		for _, n := range nodes {
			noError(t, n.Signal(s))
		}
	}

	old := connectTo(t, uri)
	mustQuery(t, uri, "insert into orders values (1)")
	mustQuery(t, second.through(uri), "insert into orders values (2)")
	if len(second.writers()) > 0 {
		t.Error("the second endpoint has started a server of its own")
	}

	// PostgreSQL reports success for a commit whose wait is canceled.
	other := connectTo(t, uri)
	signal(syscall.SIGSTOP, nodes[1:]...)
	returned := make(chan error, 1)
	go func() {
		_, err := old.Exec(t.Context(), "set client_min_messages = error; insert into orders values (3)").ReadAll()
		returned <- err
	}()
	eventually(t, "the commit waits", func() (bool, string) {
		return len(rowsOf(t, other, "select pid from pg_stat_activity where wait_event = 'SyncRep'")) == 1, ""
	})
	noError(t, old.CancelRequest(t.Context()))
	select {
	case err := <-returned:
		t.Fatalf("the commit has returned without a majority; error: %v", err)
	case <-time.After(time.Second):
	}
	signal(syscall.SIGCONT, nodes[1:]...)
	noError(t, <-returned)

	// The third node misses a commit, and the endpoint hangs.
	nodes[2].Kill9()
	eventually(t, "a commit returns", func() (bool, string) {
		_, err := pgtest.Query(t.Context(), uri, "insert into orders select 4 except select id from orders")
		return err == nil, fmt.Sprint(err)
	})
	noError(t, errors.Join(first.cmd.Process.Signal(syscall.SIGSTOP), nodes[2].StartAgain(t.Context())))
	nodes[1].Kill9()
	eventually(t, "the second endpoint takes over", func() (bool, string) {
		_, err := pgtest.Query(t.Context(), second.through(uri), "select 1")
		return err == nil, fmt.Sprint(err)
	})
	mustQuery(t, second.through(uri), "insert into orders values (5)")
	noError(t, first.cmd.Process.Signal(syscall.SIGCONT))
	if _, err := old.Exec(t.Context(), "insert into orders values (666)").ReadAll(); err == nil {
		t.Error("the replaced server has acknowledged a commit")
	}
	want(t, uri, ids, "1,2,3,4,5")

	// A node that was away has the branch, too.
	noError(t, nodes[1].StartAgain(t.Context()))
	first.stop(syscall.SIGTERM)
	second.stop(syscall.SIGTERM)
	var at struct{ LSN string }
	noError(t, n.Source("dev").JSON(t.Context(), &at, "lsn"))
	lsn := parseLSN(t, at.LSN)
	sum, _, err := n.Source("dev").Digest(t.Context(), lsn)
	noError(t, err)
	n.Kill9()
	eventually(t, "the other nodes have the same pages", func() (bool, string) {
		got, _, err := nodes[1].Source("dev").Digest(t.Context(), lsn)
		return err == nil && got == sum, fmt.Sprint(got, sum, err)
	})
	second.start()
	eventually(t, "the branch wakes without the first node", func() (bool, string) {
		got, err := pgtest.Query(t.Context(), second.through(uri), ids)
		return got == "1,2,3,4,5", fmt.Sprint(got, err)
	})
}

// A branch outlives the history of its parent at the fork, its own old history, and all nodes.
func TestBranchAfterCollectionAndRecovery_Slow(t *testing.T) {
	t.Parallel()
	b := newBackedUp(t)
	n := b.node
	s := shopPrimary(t, n)
	d := newEndpoint(t, n, "--branch-idle", "1s")
	const sum = "select sum(id) from orders"
	parent := d.branch(n, "create", "parent", "before_accident")
	mustQuery(t, parent, "delete from orders where id > 100")
	mustQuery(t, parent, "select pg_create_restore_point('early')")
	child := d.branch(n, "create", "child", "--from", "parent")
	mustQuery(t, child, "delete from orders where id > 10")
	d.branch(n, "create", "untouched", "before_accident")
	for range 3 {
		mustQuery(t, parent, "update orders set id = id + 1")
		s.MustSQL(t, "shop", "insert into orders select g, repeat('y', 500) from generate_series(1, 500) g", "checkpoint")
	}
	caughtUp(t, n, s)
	waitBranch(t, n, "parent", "asleep")

	justAfter := func(n *nodetest.Node, point string) func() nodetest.Result {
		var at struct{ LSN string }
		noError(t, n.JSON(t.Context(), &at, "lsn", "--name", point))
		return func() nodetest.Result { return n.Run(t.Context(), "lsn", "--lsn", (parseLSN(t, at.LSN) + 8).String()) }
	}
	inSource, inParent := justAfter(n, "before_accident"), justAfter(n.Source("parent"), "early")
	n.Must(t, "retention", "set", "64kB", "--yes")
	eventually(t, "the horizons have passed the forks", func() (bool, string) {
		n.Run(t.Context(), "backup", "now")
		n.Run(t.Context(), "gc")
		source, branch := inSource(), inParent()
		return source.Code == 4 && branch.Code == 4, fmt.Sprint(source, branch)
	})
	sums := map[string]string{"parent": "5350", "child": "55", "untouched": "500500"}
	check := func(d *sqlEndpoint, n *nodetest.Node) {
		t.Helper()
		for name, value := range sums {
			want(t, d.branch(n, "url", name), sum, value)
		}
	}
	check(d, n)
	want(t, d.branch(n, "reset", "child"), sum, "5050")
	mustQuery(t, child, "delete from orders where id > 10")

	d.stop(syscall.SIGTERM)
	eventually(t, "the backup is complete", succeeds(t, n, "backup", "now"))
	n.Kill9()
	n = b.recovered(t)
	d = newEndpoint(t, n)
	check(d, n)
	mustQuery(t, d.branch(n, "url", "child"), "insert into orders values (1)")
	queryFails(t, d.through(child), "select", "password authentication failed")
}
