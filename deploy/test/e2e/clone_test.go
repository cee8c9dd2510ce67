package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cluster/link"
	"everpage/cmd/compute/clone"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// cloneHome is a directory of clones, all of which are removed with the test.
type cloneHome struct{ *nodetest.Clones }

func newCloneHome(t *testing.T, n *nodetest.Node) cloneHome {
	t.Helper()
	c, err := nodetest.StartClones(n)
	noError(t, err)
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	return cloneHome{c}
}

func (h cloneHome) list(t *testing.T) []clone.State {
	t.Helper()
	list, err := h.List(t.Context())
	noError(t, err)
	return list
}

func (h cloneHome) create(t *testing.T, args ...string) clone.State {
	t.Helper()
	s, err := h.Create(t.Context(), args...)
	noError(t, err)
	return s
}

// processes are the process numbers of a clone's mount and server.
func (h cloneHome) processes(t *testing.T, name string) (mount, server int) {
	t.Helper()
	mount, server, err := h.Processes(name)
	noError(t, err)
	return mount, server
}

// waitLeases waits until the cluster holds a number of leases.
func waitLeases(t *testing.T, n *nodetest.Node, leases int) {
	t.Helper()
	eventually(t, fmt.Sprint(leases, " leases"), func() (bool, string) {
		var v struct{ Branches []struct{ Leases int } }
		err := n.JSON(t.Context(), &v, "retention", "show")
		return err == nil && len(v.Branches) == 1 && v.Branches[0].Leases == leases, fmt.Sprintf("%+v, error: %v", v, err)
	})
}

// freePort is a port that nobody else takes while the test runs.
func freePort(t *testing.T) int {
	t.Helper()
	p, err := pgtest.HoldPort("127.0.0.1")
	noError(t, err)
	t.Cleanup(p.Release)
	return p.Number
}

func want(t *testing.T, uri, sql, value string) {
	t.Helper()
	if got, err := pgtest.Query(t.Context(), uri, sql); err != nil || got != value {
		t.Errorf("%s: %q, want %q; error: %v", sql, got, value, err)
	}
}

// shopPrimary has a table with a thousand rows, and a restore point before they were deleted.
func shopPrimary(t *testing.T, n *nodetest.Node, settings ...map[string]string) *pgtest.Server {
	t.Helper()
	s := newPrimary(t, settings...)
	s.MustSQL(t, "postgres", "create database shop", "create role app login password 'secret'")
	s.MustSQL(t, "shop", "create table orders as select g as id, repeat('x', 500) as what from generate_series(1, 1000) g", "grant all on orders to app",
		"create unlogged table cached as select 1 as a")
	attach(t, n, s)
	s.MustSQL(t, "shop", "select pg_create_restore_point('before_accident')", "delete from orders", "alter role app password 'changed'")
	caughtUp(t, n, s)
	return s
}

// A clone is there within a moment, takes writes, and comes back with all that was committed when any of its processes is killed.
func TestClone(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	shopPrimary(t, n)
	h := newCloneHome(t, n)
	c := h.create(t, "a", "--name", "before_accident")
	want(t, c.URI, "select count(*) from orders", "1000")
	want(t, c.URI, "update orders set what = 'changed' where id <= 10; select count(*) from orders where what = 'changed'", "")
	want(t, c.URI, "select count(*) from orders where what = 'changed'", "10")

	comesBack := func(what string, pid int) {
		t.Helper()
		_, before := h.processes(t, "a")
		noError(t, syscall.Kill(pid, syscall.SIGKILL))
		eventually(t, "the clone after its "+what+" was killed", func() (bool, string) {
			_, server := h.processes(t, "a") // first, since the old server may answer once more
			got, err := pgtest.Query(t.Context(), c.URI, "select count(*) from orders where what = 'changed'")
			return got == "10" && server != before, fmt.Sprintf("%q, error: %v", got, err)
		})
	}
	_, server := h.processes(t, "a")
	comesBack("server", server)
	mount, _ := h.processes(t, "a")
	comesBack("mount", mount)

	_, server = h.processes(t, "a")
	noError(t, errors.Join(h.KillSupervisor(), h.Supervise()))
	eventually(t, "another supervisor finds the clone", func() (bool, string) {
		list := h.list(t)
		return len(list) == 1 && list[0].State == clone.Running, fmt.Sprintf("%+v", list)
	})
	if _, after := h.processes(t, "a"); after != server {
		t.Errorf("another supervisor started server %d, while %d was running", after, server)
	}

	n.Must(t, "clone", "stop", "a", "--clones", h.Dir)
	n.Must(t, "clone", "start", "a", "--clones", h.Dir)
	want(t, c.URI, "select count(*) from orders where what = 'changed'", "10")
	n.Must(t, "clone", "hydrate", "a", "--clones", h.Dir)
	waitLeases(t, n, 0)
	n.Must(t, "clone", "stop", "a", "--clones", h.Dir)
	n.Must(t, "clone", "start", "a", "--clones", h.Dir)
	if mount, _ := h.processes(t, "a"); mount != 0 {
		t.Error("a clone that has all pages is still mounted")
	}
	want(t, c.URI, "select count(*) from orders where what = 'changed'", "10")
	refused(t, n, 1, []string{`clone "a" already exists`}, "clone", "create", "a", "--clones", h.Dir)
	refused(t, n, 3, []string{`clone "b" does not exist`}, "clone", "start", "b", "--clones", h.Dir)

	// A copy needs no page server, and reaches no other server.
	port := freePort(t)
	copied := h.create(t, "b", "--copy", "--port", fmt.Sprint(port), "--name", "before_accident")
	n.Kill9()
	want(t, copied.URI, "select count(*) from orders", "1000")
	want(t, fmt.Sprintf("postgresql://app:secret@127.0.0.1:%d/shop", port), "select count(*) from orders", "1000")
	noError(t, n.StartAgain(t.Context()))
}

// A clone's triggers, foreign tables and extensions can't touch the source.
func TestCloneReachesNobody(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	s := shopPrimary(t, n, map[string]string{"shared_preload_libraries": "pg_prewarm"})
	s.MustSQL(t, "shop", "create extension pg_prewarm", "create extension postgres_fdw",
		fmt.Sprintf("create server source foreign data wrapper postgres_fdw options (host '127.0.0.1', port '%d', dbname 'shop')", s.Port()),
		"create user mapping for postgres server source", "create foreign table far (id int) server source options (table_name 'orders')")
	s.MustSQL(t, "shop", "create extension dblink", `create table words (w text collate "und-x-icu")`, "create index by_word on words (w)",
		"create index by_length on words (length(w))", `create index by_bytes on words (w collate "C")`,
		"update pg_collation set collversion = 'older' where collname = 'und-x-icu'")
	s.MustSQL(t, "postgres", "create database latin encoding 'LATIN1' lc_collate 'C' lc_ctype 'C' template template0 is_template true")
	s.MustSQL(t, "latin", `create database "café" encoding 'LATIN1' lc_collate 'C' lc_ctype 'C' template template0 is_template true`) // whose name is not UTF-8
	caughtUp(t, n, s)
	h := newCloneHome(t, n)
	write := fmt.Sprintf("select dblink_exec('host=127.0.0.1 port=%d user=postgres dbname=shop', 'create table intruder()')", s.Port())
	c := h.create(t, "a")
	if _, err := pgtest.Query(t.Context(), c.URI, write); err == nil {
		t.Error("a clone wrote to its source")
	}
	local := fmt.Sprintf("select dblink_exec('host=%s port=%d user=postgres dbname=shop', 'create table intruder()')", s.SocketDir(), s.Port())
	if _, err := pgtest.Query(t.Context(), c.URI, local); err == nil {
		t.Error("a clone wrote to its source by a Unix socket")
	}
	if _, err := pgtest.Query(t.Context(), c.URI, "insert into far values (1)"); err == nil {
		t.Error("a clone wrote to its source by a foreign table")
	}
	// The library is loaded, but its worker does not run and can't be started.
	const startWorker = "select autoprewarm_start_worker()"
	want(t, c.URI, "select current_setting('shared_preload_libraries') || ' ' || current_setting('max_worker_processes')", "pg_prewarm 0")
	queryFails(t, c.URI, startWorker, "could not register")
	// Nor does it go by the order of an index that it may not agree with. Any function may depend on its input's collation.
	if !slices.Equal(c.Unsorted, []string{"shop: public.by_word", "shop: public.by_length"}) {
		t.Errorf("indexes that are not used: %q", c.Unsorted)
	}
	want(t, c.URI, "select string_agg(indexrelid::regclass::text, ',' order by indexrelid) from pg_index where not indisvalid", "by_word,by_length")

	// All of that works where it is allowed.
	r := n.Run(t.Context(), "clone", "create", "b", "--clones", h.Dir, "--allow-network", "--workers", "2", "-o", "json")
	if err := json.Unmarshal([]byte(r.Stdout), &c); err != nil || !strings.Contains(r.Stderr, "warning: with --workers") {
		t.Fatalf("clone create --workers: %+v, error: %v", r, err)
	}
	want(t, c.URI, write, "CREATE TABLE")
	want(t, c.URI, "insert into far values (2)", "")
	want(t, s.URI("shop"), "select string_agg(id::text, ',') from orders", "2")
	eventually(t, "the worker runs", func() (bool, string) {
		_, err := pgtest.Query(t.Context(), c.URI, startWorker)
		return err != nil && strings.Contains(err.Error(), "already running"), fmt.Sprint(err)
	})
}

// serveSQL lets ordinary clients ask a node's past for as long as the test runs. It returns the port.
func (h cloneHome) serveSQL(t *testing.T, n *nodetest.Node) (port int) {
	t.Helper()
	port = freePort(t)
	stop, err := h.ServeSQL(fmt.Sprintf("127.0.0.1:%d", port))
	noError(t, err)
	t.Cleanup(func() {
		if err := stop(); err != nil {
			t.Errorf("everpage sql: %v", err)
		}
	})
	return port
}

// Ordinary clients name a moment behind the database's name, and log in as they do today.
func TestAskThePast(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	n := newNode(t)
	s := shopPrimary(t, n)
	h := newCloneHome(t, n)
	port := h.serveSQL(t, n)
	address := fmt.Sprintf("127.0.0.1:%d", port)
	uri := func(password, database string) string {
		return fmt.Sprintf("postgresql://app:%s@%s/%s", password, address, database)
	}
	want(t, uri("changed", "shop@before_accident"), "select count(*) from orders", "1000")
	want(t, uri("changed", "shop@1ms_ago"), "select count(*) from orders", "0")
	want(t, uri("changed", "shop?options=-c%20everpage.at%3Dbefore_accident%20-c%20work_mem%3D5MB"), "select count(*) || current_setting('work_mem') from orders", "10005MB")

	fails := func(uri, code, text string) {
		t.Helper()
		_, err := pgtest.Query(ctx, uri, "select 1")
		e, ok := errors.AsType[*pgconn.PgError](err)
		if !ok || e.Code != code || !strings.Contains(e.Message+e.Hint, text) {
			t.Errorf("%s: %v, want code %s with %q", uri, err, code, text)
		}
	}
	fails(uri("secret", "shop@before_accident"), "28P01", "password authentication failed") // which was right then
	fails(fmt.Sprintf("postgresql://nobody:x@%s/shop@before_accident", address), "28P01", "password authentication failed")
	fails(uri("changed", "shop"), "22023", "no target specified")
	fails(uri("changed", "shop@nowhere"), "22023", "restore point")
	fails(uri("changed", "none@before_accident"), "3D000", "does not exist")

	// A role that could log in then stays out if it can't today.
	for _, c := range []struct{ change, text string }{
		{"nologin", "password authentication failed"},
		{"login valid until '2001-01-01'", "password authentication failed"},
		{"valid until 'infinity' password null", "everpage clone create"},
	} {
		s.MustSQL(t, "postgres", "alter role app "+c.change)
		caughtUp(t, n, s)
		fails(uri("changed", "shop@before_accident"), "28P01", c.text)
	}
	xid := s.MustSQL(t, "postgres", "begin", "alter role app password 'changed'", "select pg_current_xact_id()::xid", "commit")[0][0]
	committed := s.MustSQL(t, "postgres", "select pg_xact_commit_timestamp('"+xid+"')")[0][0]
	caughtUp(t, n, s)

	// psql goes from one moment to another, and the session can ask where it is.
	var at struct{ LSN string }
	noError(t, n.JSON(ctx, &at, "lsn", "--xid", xid))
	script := fmt.Sprintf(`select count(*) from orders;
		\c "dbname=shop@xid-%s host=127.0.0.1 port=%d user=app password=changed"
		select count(*), current_setting('everpage.lsn'), current_setting('everpage.time')::timestamptz = '%s' from orders;
		\c shop@before_accident
		select count(*) from orders;`, xid, port, committed)
	if out, err := s.Psql(ctx, uri("changed", "shop@before_accident"), script, nil); err != nil || out != "1000\n0|"+at.LSN+"|t\n1000\n" {
		t.Errorf("psql at %s and %s: %q, error: %v", at.LSN, committed, out, err)
	}

	// Sessions at a moment share a server until one writes.
	before := len(h.list(t))
	want(t, uri("changed", "shop@before_accident"), "select count(*) from orders", "1000")
	if after := len(h.list(t)); after != before {
		t.Errorf("%d clones, %d before another session at the same moment", after, before)
	}
	want(t, uri("changed", "shop@before_accident"), "delete from orders", "")
	want(t, uri("changed", "shop@before_accident"), "select count(*) from orders", "1000")

	// Whoever wrote hears how the server stays, and which one it is.
	config, err := pgx.ParseConfig(uri("changed", "shop@before_accident"))
	noError(t, err)
	var hint string
	config.OnNotice = func(_ *pgconn.PgConn, notice *pgconn.Notice) {
		hint += notice.Hint
		if !strings.Contains(notice.Detail, "1 unlogged") {
			t.Errorf("the session does not hear that a table lacks its rows: %q", notice.Detail)
		}
	}
	told, err := pgx.ConnectConfig(ctx, config)
	noError(t, err)
	defer told.Close(ctx)
	_, keep, _ := strings.Cut(hint, "everpage ")
	if words := strings.Fields(keep); len(words) < 3 {
		t.Errorf("the session hears %q", hint)
	} else {
		n.Must(t, words...)
		kept := slices.IndexFunc(h.list(t), func(c clone.State) bool { return c.Name == words[2] && c.Kind() == clone.KindOrdinary })
		if kept < 0 {
			t.Errorf("%q did not keep the clone: %+v", keep, h.list(t))
		}
	}

	// A statement can be cancelled through the proxy.
	conn, err := pgx.Connect(ctx, uri("changed", "shop@before_accident"))
	noError(t, err)
	defer conn.Close(ctx)
	asked := time.AfterFunc(100*time.Millisecond, func() { _ = conn.PgConn().CancelRequest(ctx) })
	defer asked.Stop()
	_, err = conn.Exec(ctx, "select pg_sleep(60)")
	if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != "57014" {
		t.Errorf("a cancelled statement: %v", err)
	}

	// pg_basebackup takes the past, too, and nothing that came later.
	dir := filepath.Join(t.TempDir(), "copy")
	take := []string{"-D", dir, "-d", fmt.Sprintf("host=127.0.0.1 port=%d user=app password=changed options='-c everpage.at=before_accident'", port)}
	if out, err := s.Client(ctx, "pg_basebackup", take...); err == nil || !strings.Contains(err.Error(), "replication role") {
		t.Errorf("a role that may not replicate: %s, %v", out, err)
	}
	s.MustSQL(t, "postgres", "alter role postgres password 'changed'")
	caughtUp(t, n, s)
	take[3] = strings.Replace(take[3], "user=app", "user=postgres", 1)
	if out, err := s.Client(ctx, "pg_basebackup", take...); err != nil {
		t.Fatalf("%s, %v", out, err)
	}
	if out, err := s.Client(ctx, "pg_verifybackup", dir); err != nil {
		t.Errorf("%s, %v", out, err)
	}
	copied := openServer(t, dir, pgtest.Config{Dir: t.TempDir()})
	if got := copied.MustSQL(t, "shop", "select count(*) from orders")[0][0]; got != "1000" {
		t.Errorf("the base backup has %s rows, want 1000", got)
	}

	// A node does the same by itself, with the cluster's certificate.
	authority := filepath.Join(t.TempDir(), "ann.pem")
	n.Must(t, "cert", "issue", "ann", "--out", authority)
	n.Kill9()
	address = fmt.Sprint("127.0.0.1:", freePort(t))
	n.SetArgs("--segment-blocks", "16", "--sql", address, "--clones", h.Dir)
	noError(t, n.StartAgain(ctx))
	caughtUp(t, n, s)
	eventually(t, "serve --sql listens", func() (bool, string) { return new(link.Dialer).Reachable(ctx, address), address })
	want(t, uri("changed", "shop@before_accident?sslmode=require"), "select count(*) from orders", "1000")
	if out, err := s.Psql(ctx, uri("changed", "shop@before_accident?sslmode=verify-ca&sslrootcert="+authority), "select count(*) from orders", nil); err != nil || out != "1000\n" {
		t.Errorf("psql checks the node's certificate: %q, error: %v", out, err)
	}
}

// A table comes back beside the one of today, and the commit that emptied it is found.
func TestRescueAndBisect(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	s := shopPrimary(t, n)
	h := newCloneHome(t, n)
	s.MustSQL(t, "shop", "create type mood as enum ('good')", "create table odd (id int primary key, t text, d date, i interval, m mood, gone int)",
		"alter table odd drop column gone", "create schema sales create table bill (a int)", `insert into odd values (1, E'éit''s\n\\ "odd"\t', '2026-02-01', '1 mon 2 days', 'good'), (2, null, null, null, null)`)
	s.MustSQL(t, "shop", "alter table odd alter id add generated by default as identity, alter t set default 'none'", "create unique index by_day on odd (d)",
		"create table child (d date references odd (d))", "create view seen as select id, t from odd")
	before := caughtUp(t, n, s).String()
	s.MustSQL(t, "shop", "create table noise as select 1 as a", "update odd set d = d + 1", "insert into noise values (2)")
	xid := s.MustSQL(t, "shop", "begin", "delete from odd where id = 1", "select pg_current_xact_id()::xid", "commit")[0][0]
	s.MustSQL(t, "shop", "insert into noise values (3)", "insert into noise values (4)")
	caughtUp(t, n, s)

	const rows = "select string_agg(x::text, ';' order by id) from %s x"
	s.MustSQL(t, "shop", "alter database shop set datestyle = 'SQL, DMY'")
	told := n.Must(t, "rescue", "--clones", h.Dir, "--table", "odd", "--lsn", before, "--into", s.URI("shop"))
	for _, text := range []string{
		"requires type public.mood", "lacks constraint odd_pkey", "INDEX by_day", "lacks default of t: 'none'", "lacks sequence of id: public.odd_id_seq",
		"used by constraint child_d_fkey of public.child", "used by view public.seen",
	} {
		if strings.Count(told, text) != 1 {
			t.Errorf("rescue does not say %q once:\n%s", text, told)
		}
	}
	s.MustSQL(t, "shop", "alter database shop reset datestyle")
	wanted := `(1,"éit's` + "\n" + `\\ ""odd""` + "\t" + `",2026-02-01,"1 mon 2 days",good);(2,,,,)`
	if got := s.MustSQL(t, "shop", fmt.Sprintf(rows, "odd_rescued"))[0][0]; got != wanted {
		t.Errorf("rescued %q, want %q", got, wanted)
	}
	refused(t, n, 1, []string{"--append"}, "rescue", "--clones", h.Dir, "--database", "shop", "--table", "odd", "--lsn", before, "--into", s.URI("shop"))
	for _, how := range []string{"copy", "inserts"} {
		script := n.Must(t, "rescue", "--clones", h.Dir, "--table", "shop.public.odd", "--lsn", before, "--file", "-", "--as", how, fmt.Sprintf("--inserts=%t", how == "inserts"))
		s.MustSQL(t, "shop", "alter database shop set client_encoding = 'LATIN1'")
		if out, err := s.Psql(t.Context(), "shop", script, nil); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		s.MustSQL(t, "shop", "alter database shop reset client_encoding")
		if got := s.MustSQL(t, "shop", fmt.Sprintf(rows, how))[0][0]; got != wanted {
			t.Errorf("by %s: %q, want %q", how, got, wanted)
		}
	}
	refused(t, n, 1, []string{"unlogged"}, "rescue", "--clones", h.Dir, "--table", "cached", "--lsn", before, "--file", "-")
	wantText(t, n.Must(t, "rescue", "--clones", h.Dir, "--table", "bill", "--lsn", before, "--file", "-"), `"sales"."bill_rescued"`)
	refused(t, n, 3, []string{"table nothing did not exist"}, "rescue", "--clones", h.Dir, "--database", "shop", "--table", "nothing", "--lsn", before, "--into", s.URI("shop"))

	var found struct {
		XID           json.Number
		Before, After string
	}
	noError(t, n.JSON(t.Context(), &found, "bisect", "--clones", h.Dir, "--database", "shop", "--query", "select count(*) from odd", "--from", before))
	if found.XID.String() != xid || found.Before != "2" || found.After != "1" {
		t.Errorf("found %+v, want transaction %s", found, xid)
	}
	// A table that was not there yet is an answer, too.
	noError(t, n.JSON(t.Context(), &found, "bisect", "--clones", h.Dir, "--database", "shop", "--query", "select count(*) from noise", "--from", before))
	if !strings.Contains(found.Before, `"noise" does not exist`) || found.After != "1" {
		t.Errorf("found %+v, want the commit that made the table", found)
	}
	// What changed and changed back is found by looking at every commit that may have done it.
	before = caughtUp(t, n, s).String()
	const gone = "with gone as (delete from odd returning 1) select pg_current_xact_id()::xid"
	xid = s.MustSQL(t, "shop", gone)[0][0]
	s.MustSQL(t, "shop", "insert into noise values (5)", "begin", "savepoint a", "insert into odd values (2)", "release a", "commit", "insert into noise values (6)")
	caughtUp(t, n, s)
	var all []struct {
		XID           json.Number
		Before, After string
	}
	noError(t, n.JSON(t.Context(), &all, "bisect", "--all", "--clones", h.Dir, "--database", "shop", "--query", "select count(*) from odd", "--from", before))
	if len(all) != 2 || all[0].XID.String() != xid || all[0].Before != "1" || all[0].After != "0" || all[1].After != "1" {
		t.Errorf("found %+v, want transaction %s and the next one", all, xid)
	}
	if left := h.list(t); len(left) != 0 {
		t.Errorf("clones are left: %+v", left)
	}
}

// Hint bits change no answer, and spare the server to write what it has only read.
func TestCloneHintBits_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	s := pgtest.New(t, pgtest.Config{InitdbArgs: []string{"--data-checksums"}, Settings: primarySettings()})
	attach(t, n, s)
	s.MustSQL(t, "postgres",
		"create table loaded (id int) with (autovacuum_enabled = off)", "insert into loaded select generate_series(1, 20000)",
		"delete from loaded where id % 10 = 0", // a scan could prune every page
		"create table mixed (id int primary key, v int) with (autovacuum_enabled = off)", "insert into mixed select generate_series(1, 1000), 0",
		"delete from mixed where id % 10 = 0",
		"begin; update mixed set v = 1 where id % 10 = 1; rollback",
		"begin; update mixed set v = 2 where id % 10 = 2; savepoint a; delete from mixed where id % 10 in (2, 3); rollback to a; commit",
		"select from mixed where id % 10 = 4 for update",
		"begin; select from mixed where id % 10 = 5 for key share; savepoint a; update mixed set v = 6 where id % 10 = 6; release a; prepare transaction 'p'",
		"update mixed set v = 5 where id % 10 = 5") // a multixact with the prepared lock
	lsn := caughtUp(t, n, s).String()
	const rows = "select md5(string_agg(id || ':' || v, ',' order by id)) from mixed"
	before := s.MustSQL(t, "postgres", rows)[0][0]
	after := s.MustSQL(t, "postgres", "commit prepared 'p'", rows)[0][0]
	h := newCloneHome(t, n)
	for name, hints := range map[string]bool{"with": true, "without": false} {
		c := h.create(t, name, "--lsn", lsn, fmt.Sprintf("--no-hint-bits=%t", !hints))
		want(t, c.URI, "show data_checksums", "on")
		want(t, c.URI, rows, before)
		want(t, c.URI, "commit prepared 'p'", "")
		want(t, c.URI, rows, after)
		text, err := pgtest.Query(t.Context(), c.URI, "explain (analyze, buffers, format json) select from loaded")
		var plans []struct {
			Plan struct {
				Dirtied int `json:"Shared Dirtied Blocks"`
			}
		}
		noError(t, errors.Join(err, json.Unmarshal([]byte(text), &plans)))
		if dirtied := plans[0].Plan.Dirtied; (dirtied == 0) != hints {
			t.Errorf("%s hint bits a scan has dirtied %d pages", name, dirtied)
		}
	}
}
