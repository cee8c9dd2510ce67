//go:build long

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// otherLibrary describes a primary that runs in another release of Debian.
type otherLibrary struct {
	name    string
	major   int
	locale  string // of the databases
	column  string // the COLLATE clause of the keys
	musl    bool   // imitated: en_US sorts by bytes, and the catalogs have no versions
	verdict string
}

// glibc 2.36 and 2.41 sort English alike, but not Latvian.
var otherLibraries = []otherLibrary{
	{name: "english", major: 15, locale: "en_US.UTF-8", verdict: "versions_differ"},
	{name: "latvian", major: 14, locale: "lv_LV.UTF-8", verdict: "order_differs"},
	{name: "column", major: 16, locale: "C", column: `collate "lv_LV"`, verdict: "order_differs"},
	{name: "musl", major: 15, locale: "en_US.UTF-8", musl: true, verdict: "order_differs"},
}

func (o otherLibrary) start(t *testing.T) *pgtest.Server {
	t.Helper()
	script, err := filepath.Abs("otherlibc.sh")
	noError(t, err)
	wrapper := []string{"env", "TMPDIR=" + os.TempDir(), "EVERPAGE_TEST_SERVERS=" + os.Getenv("EVERPAGE_TEST_SERVERS"), script}
	if o.musl {
		wrapper = append(wrapper, "env", "LOCPATH=/bytewise")
	}
	s := pgtest.New(t, pgtest.Config{
		Major: o.major, Settings: primarySettings(), Wrapper: wrapper, InitdbArgs: []string{"--lc-collate=" + o.locale, "--lc-ctype=" + o.locale},
	})
	s.MustSQL(t, "postgres", "create database shop", "create role follower login replication")
	s.MustSQL(t, "shop", "create table users (id text "+o.column+" primary key, credit int, note text)",
		"insert into users select translate(md5(g::text), '0123456789', 'yYiIjJāABī'), 1 from generate_series(1, 2000) g",
		"create table copied (like users including all)", "insert into copied table users",
		"create table parts (like users including all) partition by hash (id)",
		"create table part partition of parts for values with (modulus 1, remainder 0)", "analyze")
	if o.musl {
		s.MustSQL(t, "shop", "update pg_database set datcollversion = null", "update pg_collation set collversion = null where collprovider = 'c'")
	}
	return s
}

const (
	foundByKey   = "select count(*) from users a where (select credit from users b where b.id = a.id) is not null"
	invalidCount = "select count(*) from pg_index where not indisvalid"
	copiedKey    = "select count(*) from pg_constraint where conrelid = 'copied'::regclass and contype = 'p'"
	reopenShop   = "alter database shop allow_connections true"
	saysDiffers  = "text differently from the source: "
)

// libraryScene is such a primary with a node that follows it under a role without privileges.
type libraryScene struct {
	undoScene
	library otherLibrary
	home    cloneHome
	bin     string
}

func TestPrimaryWithAnotherCLibrary(t *testing.T) {
	for _, o := range otherLibraries {
		t.Run(o.name, func(t *testing.T) {
			bin := binOf(t, o.major)
			s := libraryScene{undoScene: undoScene{T: t, node: newNode(t), primary: o.start(t), database: "shop"}, library: o, bin: bin}
			s.home = newCloneHome(t, s.node)
			s.common = []string{"--clones", s.home.Dir, "--pg-bin", bin}
			s.testDiagnosis()
			s.testRows()
			s.testClone()
			s.testBranches()
			s.testRestore()
		})
	}
}

// says runs a command that must succeed and print a text.
func (s libraryScene) says(text string, args ...string) {
	s.Helper()
	r := s.node.Run(s.Context(), args...)
	if r.Code != 0 || !strings.Contains(r.Stdout+r.Stderr, text) {
		s.Errorf("everpage %s: exit code %d, want 0 and %q:\n%s%s", strings.Join(args, " "), r.Code, text, r.Stdout, r.Stderr)
	}
}

func (s libraryScene) onClone(args ...string) []string { return slices.Concat(args, s.common) }

func (s libraryScene) testDiagnosis() {
	s.says(saysDiffers, "attach", s.primary.ConnString("shop")+" user=follower", "--dry-run")
	s.node.Must(s, "attach", s.primary.ConnString("postgres")+" user=follower", "--wait")
	waitTrial(s.T, s.node)
	if out := s.node.Run(s.Context(), "doctor").Stdout; !strings.Contains(out, "WARNING sort order") {
		s.Errorf("doctor does not warn:\n%s", out)
	}
	s.says(saysDiffers, s.onClone("prove", "--database", "shop", "--query", "select ("+foundByKey+") = 2000")...)
}

func (s libraryScene) testRows() {
	xid := s.commit("update users set credit = 0")
	s.commit("update users set note = 'later'")
	for _, row := range s.primary.MustSQL(s, "shop", "select id from users where id ~ '^[yYā]' order by md5(id) limit 3") {
		s.says("1 -> 0", s.onClone("row", "history", "users", "id="+row[0])...)
	}
	s.undo(0, xid, "--merge")
	s.undo(0, xid, s.into("--merge")...)
	s.want("select sum(credit) from users where note = 'later'", "2000")

	into := s.primary.URI("shop")
	s.undo(0, s.commit("drop table copied"), s.into()...)
	s.want(copiedKey, "1")
	xid = s.commit("drop table copied")
	s.says("2000 rows", s.onClone("rescue", "--database", "shop", "--table", "copied", "--definition", "--xid", xid, "--before", "--into", into)...)
	s.want(copiedKey, "1")

	s.undo(0, dropShop(s.T, s.primary.URI("postgres")), s.into()...)
	s.primary.MustSQL(s, "postgres", reopenShop)
	s.want(copiedKey, "1")
	s.primary.MustSQL(s, "shop", "analyze")
}

// dropShop closes and drops the database, and returns the transaction of the drop.
func dropShop(t *testing.T, uri string) string {
	t.Helper()
	mustQuery(t, uri, "create extension if not exists pageinspect")
	mustQuery(t, uri, "alter database shop allow_connections false")
	tid := mustQuery(t, uri, "select ctid::text from pg_database where datname = 'shop'")
	mustQuery(t, uri, "drop database shop")
	return mustQuery(t, uri, fmt.Sprintf("select t_xmax::text from heap_page_items(get_raw_page('pg_database', 0)) where format('(0,%%s)', lp) = '%s'", tid))
}

func (s libraryScene) testClone() {
	c := s.home.create(s.T, "one", "--pg-bin", s.bin)
	want(s.T, c.URI, foundByKey, "2000")
	rebuild := rebuildIn(s.T, strings.Join(c.Notes, "\n"))
	mustQuery(s.T, c.URI, rebuild)
	want(s.T, c.URI, invalidCount, "0")
	want(s.T, c.URI, foundByKey, "2000")
}

// rebuildIn returns the statement that a message suggests.
func rebuildIn(t *testing.T, message string) string {
	t.Helper()
	statement := regexp.MustCompile(`DO \$\$.*\$\$`).FindString(message)
	if statement == "" {
		t.Fatalf("no REINDEX is suggested in %q", message)
	}
	return statement
}

// noticesAtLogin returns the messages and hints that a new session gets.
func noticesAtLogin(t *testing.T, uri string) (notices string) {
	t.Helper()
	config, err := pgconn.ParseConfig(uri)
	noError(t, err)
	config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { notices += n.Message + "\n" + n.Hint + "\n" }
	conn, err := pgconn.ConnectConfig(t.Context(), config)
	noError(t, err)
	conn.Close(t.Context())
	return notices
}

func (s libraryScene) testBranches() {
	t := s.T
	d := newEndpointIn(t, s.node, s.home, everpage, "--pg-bin", s.bin)
	marked := d.branch(s.node, "create", "marked", "--database", "shop")
	want(t, marked, foundByKey, "2000")
	d.stop(syscall.SIGTERM)
	d.start()
	rebuild := rebuildIn(t, noticesAtLogin(t, marked))

	// The marks are part of this branch's history, but of no definition that is read from it.
	mustQuery(t, marked, "create function lose() returns text language sql as 'drop table copied; select txid_current()::text'")
	xid := mustQuery(t, marked, "select lose()")
	s.says("Undid", s.onClone("undo", "--source", "marked", "--xid", xid, "--into", marked, "--apply")...)
	want(t, marked, copiedKey, "1")
	s.says("REINDEX", "restore", "--source", "marked", filepath.Join(t.TempDir(), "copy"))
	admin := strings.Replace(marked, "/shop", "/postgres", 1)
	xid = dropShop(t, admin)
	s.says("Undid", s.onClone("undo", "--source", "marked", "--xid", xid, "--into", marked, "--apply")...)
	mustQuery(t, admin, reopenShop)
	want(t, marked, "select count(*) from pg_index where indrelid = 'users'::regclass and indisvalid", "1")

	script := filepath.Join(t.TempDir(), "init.sql")
	noError(t, os.WriteFile(script, []byte(rebuild+";\nupdate users set note = 'masked';"), 0o600))
	parent := d.branch(s.node, "create", "parent", "--database", "shop", "--init", script)
	child := d.branch(s.node, "create", "child", "--from", "parent")
	d.stop(syscall.SIGTERM)
	d.start()
	for _, uri := range []string{parent, child} {
		if notices := noticesAtLogin(t, uri); strings.Contains(notices, "REINDEX") {
			t.Errorf("after the rebuild, a login gets: %s", notices)
		}
		want(t, uri, invalidCount, "0")
		mustQuery(t, uri, "insert into users table users on conflict (id) do nothing")
		mustQuery(t, uri, "alter table copied add foreign key (id) references users")
		want(t, uri, foundByKey, "2000")
	}
	if v := restoreSorted(t, s.node.Source("child")); v.SortOrder.Verdict != "" {
		t.Errorf("the restore of a rebuilt branch warns: %+v", v)
	}
}

// testPlainRestore checks that a copy finds all rows before its steps have run, and has its indexes afterwards.
func (s libraryScene) testPlainRestore() {
	t := s.T
	v := restoreSorted(t, s.node)
	restored := openServer(t, v.Dir, pgtest.Config{Major: s.library.major})
	const isValid = "select indisvalid from pg_index where indexrelid = 'users_pkey'::regclass"
	want(t, restored.URI("shop"), foundByKey, "2000")
	want(t, restored.URI("shop"), isValid, map[bool]string{true: "t", false: "f"}[s.library.verdict == "cannot_tell"])
	for _, step := range v.SortOrder.Steps {
		restored.MustSQL(t, step.Database, step.Statements...)
	}
	want(t, restored.URI("shop"), foundByKey, "2000")
	want(t, restored.URI("shop"), "select count(*) from pg_index where not indisvalid", "0")
}

// testRestore replaces the primary. Once the steps have run and the node follows the new primary, no difference is left.
func (s libraryScene) testRestore() {
	t := s.T
	before := caughtUp(t, s.node, s.primary)
	s.testPlainRestore()
	flags := []string{"--in-place"}
	if s.library.verdict == "order_differs" {
		for _, mode := range []string{"--in-place", "--standby"} {
			refused(t, s.node, 1, []string{saysDiffers, "--allow-different-sort-order"}, "restore", filepath.Join(t.TempDir(), "new"), mode)
		}
		flags = append(flags, "--allow-different-sort-order")
	}
	noError(t, s.primary.Stop(t.Context(), pgtest.Fast))
	v := restoreSorted(t, s.node, flags...)
	if v.SortOrder.Verdict != s.library.verdict {
		t.Errorf("restore says %+v, want %s", v, s.library.verdict)
	}
	replacement := openServer(t, v.Dir, pgtest.Config{Major: s.library.major, Port: s.primary.Port(), Settings: primarySettings()})
	found := mustQuery(t, replacement.URI("shop"), foundByKey)
	if (found != "2000") != (s.library.verdict == "order_differs") {
		t.Errorf("before REINDEX, PostgreSQL finds %s of 2000 rows, but the verdict is %s", found, s.library.verdict)
	}
	for _, step := range v.SortOrder.Steps {
		replacement.MustSQL(t, step.Database, step.Statements...)
	}
	replacement.MustSQL(t, "shop", "insert into users table users on conflict do nothing")
	want(t, replacement.URI("shop"), foundByKey, "2000")
	caughtUp(t, s.node, replacement)
	eventually(t, "the new primary has had its trial", func() (bool, string) {
		out := s.node.Run(t.Context(), "doctor").Stdout
		return strings.Contains(out, "ok     sort order"), out
	})
	if v := restoreSorted(t, s.node, "--lsn", before.String()); v.SortOrder.Verdict != s.library.verdict {
		t.Errorf("a restore from before the failover says %+v", v)
	}
}

// Every node has the trial, and so has the store once the nodes and the primary are lost.
func TestSortOrderOutlivesTheNodes(t *testing.T) {
	args := []string{"--store", "file://" + t.TempDir(), "--archive-every", "200ms", "--shards", "2"}
	primary := otherLibrary{major: 15, locale: "lv_LV.UTF-8"}.start(t)
	nodes := newCluster(t, 3, args...)
	attach(t, nodes[0], primary)
	check := func(n *nodetest.Node) {
		eventually(t, "restore finds the difference", func() (bool, string) {
			v := restoreSorted(t, n)
			return v.SortOrder.Verdict == "order_differs", fmt.Sprintf("%+v", v)
		})
	}
	for _, n := range nodes {
		caughtUp(t, n, primary)
		check(n)
	}
	nodes[0].Must(t, "backup", "now")
	archivedAll(t, nodes[0], primary)
	for _, n := range nodes {
		n.Kill9()
	}
	primary.Close()
	check(newNode(t, append(args, "--recover")...))
}

// The trial of a promoted standby says nothing about the time before its promotion.
func TestSortOrderAcrossAPromotion(t *testing.T) {
	primary := otherLibrary{major: 15, locale: "en_US.UTF-8", musl: true}.start(t)
	standby := newStandby(t, primary, "glibc", pgtest.Config{Settings: primarySettings()})
	n := newNode(t)
	attach(t, n, primary)
	waitTrial(t, n)
	primary.MustSQL(t, "shop", "update users set credit = 2")
	before := caughtUp(t, n, primary)
	if v := restoreSorted(t, n); v.SortOrder.Verdict != "order_differs" {
		t.Fatalf("restore says %+v", v)
	}
	noError(t, primary.Stop(t.Context(), pgtest.Fast))
	standby.MustSQL(t, "shop", "select pg_promote()", "reindex database shop")
	attach(t, n, standby)
	caughtUp(t, n, standby)
	eventually(t, "the new primary has had its trial", func() (bool, string) {
		v := restoreSorted(t, n)
		return v.SortOrder.Verdict == "", fmt.Sprintf("%+v", v)
	})
	if v := restoreSorted(t, n, "--lsn", before.String()); v.SortOrder.Verdict != "order_differs" {
		t.Errorf("a restore from before the promotion says %+v", v)
	}
}

// The primary moves from musl to this machine's library, and no version shows that its indexes have the old order.
func TestSortOrderChangesOnTheSource(t *testing.T) {
	for _, way := range []string{"upgrade", "restore"} {
		t.Run(way, func(t *testing.T) {
			old := otherLibrary{major: 15, locale: "en_US.UTF-8", musl: true}.start(t)
			old.MustSQL(t, "shop", "create table ranged (like users) partition by range (id)",
				"create table low partition of ranged for values from (minvalue) to ('a')",
				"create table high partition of ranged for values from ('a') to (maxvalue)",
				"insert into ranged table users limit 200")
			s := libraryScene{undoScene: undoScene{T: t, node: newNode(t), database: "shop"}}
			s.home = newCloneHome(t, s.node)
			s.common = []string{"--clones", s.home.Dir}
			s.node.Must(t, "attach", old.ConnString("postgres")+" user=follower", "--wait")
			waitTrial(t, s.node)
			noError(t, old.Stop(t.Context(), pgtest.Fast))
			dir := filepath.Join(t.TempDir(), "data")
			if way == "restore" {
				dir = restoreSorted(t, s.node, "--in-place", "--allow-different-sort-order").Dir
			} else if err := old.CopyCold(dir); err != nil {
				t.Fatal(err)
			}
			s.primary = openServer(t, dir, pgtest.Config{Major: 15, Port: old.Port(), Settings: primarySettings()})
			s.testOldIndexes()
		})
	}
}

func (s libraryScene) testOldIndexes() {
	const saysChanged = "the source has changed the order"
	t := s.T
	caughtUp(t, s.node, s.primary)
	eventually(t, "the new primary has had its trial", func() (bool, string) {
		v := restoreSorted(t, s.node)
		return v.SortOrder.Verdict != "order_differs", fmt.Sprintf("%+v", v)
	})
	from := caughtUp(t, s.node, s.primary)
	s.commit("reindex table copied; update users set credit = 0")
	at := caughtUp(t, s.node, s.primary)
	wantText(t, s.node.Run(t.Context(), "doctor").Stdout, "run REINDEX DATABASE")
	between := s.home.create(t, "between")
	want(t, between.URI, foundByKey, "2000")
	if !slices.Equal(between.Unsorted, []string{"shop: public.users_pkey", "shop: public.part_pkey"}) {
		t.Fatalf("the clone has marked %q", between.Unsorted)
	}
	id := mustQuery(t, s.primary.URI("shop"), "select max(id) from copied")
	s.says(saysChanged, s.onClone("row", "history", "users", "id="+id, "--from", from.String())...)
	s.says(saysChanged, s.onClone("prove", "--lsn", at.String(), "--database", "shop", "--query", "select ("+foundByKey+") = 2000")...)
	s.says(`REINDEX DATABASE "shop"`, "restore", filepath.Join(t.TempDir(), "copy"))

	s.primary.MustSQL(t, "shop", "reindex database shop")
	caughtUp(t, s.node, s.primary)
	if v := restoreSorted(t, s.node); v.SortOrder.Verdict != "" {
		t.Errorf("after REINDEX, restore says %+v", v)
	}
	after := s.home.create(t, "after")
	want(t, after.URI, invalidCount, "0")
	want(t, after.URI, strings.ReplaceAll(foundByKey, "users", "ranged"), "200")
}

// The database "bare" has no index, and only the partition key names a collation. Its bounds change places.
func TestRangePartitionsInAnotherOrder(t *testing.T) {
	primary := otherLibrary{major: 15, locale: "en_US.UTF-8", musl: true}.start(t)
	primary.MustSQL(t, "shop", "create database bare template template0 locale 'C'",
		`create table ranged (id text primary key, n int generated always as identity, twice int generated always as (2 * n) stored)
			partition by range (id)`,
		"create table low partition of ranged for values from (minvalue) to ('a')",
		"create table high partition of ranged for values from ('a') to (maxvalue)",
		"insert into ranged select id from users limit 200",
		"create table orders (id text references ranged on delete cascade, n int)", "insert into orders select id, n from ranged")
	primary.MustSQL(t, "bare", "create collation english (locale = 'en_US.UTF-8')",
		"create table ranged (id text, n int) partition by range (id collate english)",
		"create table low partition of ranged for values from (minvalue) to ('M')",
		"create table middle partition of ranged for values from ('M') to ('c')",
		"create table high partition of ranged for values from ('c') to (maxvalue)",
		"insert into ranged select chr(65 + g % 58) || g, g from generate_series(1, 200) g")
	const lookup = "select count(*) from ranged a where (select n from ranged b where b.id = a.id %s) is not null"
	found := map[string]string{"shop": fmt.Sprintf(lookup, ""), "bare": fmt.Sprintf(lookup, "collate english")}
	s := libraryScene{undoScene: undoScene{T: t, node: newNode(t)}}
	attach(t, s.node, primary)
	waitTrial(t, s.node)
	home := newCloneHome(t, s.node)

	c := home.create(t, "one")
	wantText(t, strings.Join(c.Notes, "\n"), "(bare: public.ranged, shop: public.ranged)")
	d := newEndpointIn(t, s.node, home, everpage)
	parent := d.branch(s.node, "create", "parent", "--database", "shop")
	mustQuery(t, parent, rebuildIn(t, noticesAtLogin(t, parent)))
	want(t, parent, found["shop"], "200")
	child := d.branch(s.node, "create", "child", "--from", "parent")
	d.stop(syscall.SIGTERM)
	d.start()
	for database, query := range found {
		for _, uri := range []string{c.URI, parent, child} {
			want(t, regexp.MustCompile(`/(shop|bare|postgres)(\?|$)`).ReplaceAllString(uri, "/"+database+"$2"), query, "200")
		}
	}
	wantText(t, noticesAtLogin(t, child), "shop: public.ranged")
	s.says(`Rows of "public"."ranged"`, "restore", "--source", "child", filepath.Join(t.TempDir(), "copy"))

	v := restoreSorted(t, s.node)
	restored := openServer(t, v.Dir, pgtest.Config{Major: 15, Settings: primarySettings()})
	for database, query := range found {
		want(t, restored.URI(database), query, "200")
	}
	restored.MustSQL(t, "postgres", "alter system reset enable_partition_pruning", "alter system reset enable_mergejoin", "select pg_reload_conf()")
	for database, query := range found {
		eventually(t, "database "+database+" needs the steps", func() (bool, string) {
			return mustQuery(t, restored.URI(database), query) != "200", ""
		})
	}
	for _, step := range v.SortOrder.Steps {
		restored.MustSQL(t, step.Database, step.Statements...)
		if step.Database == "shop" {
			testRefusedMoves(t, restored, step.Statements[len(step.Statements)-1])
		}
	}
	for database, query := range found {
		want(t, restored.URI(database), query, "200")
	}
	want(t, restored.URI("shop"), "select count(*) from orders join ranged using (id, n)", "200")
}

// testRefusedMoves runs the statement that moves rows where it would have side effects.
func testRefusedMoves(t *testing.T, s *pgtest.Server, move string) {
	conn, err := pgconn.Connect(t.Context(), s.URI("shop"))
	noError(t, err)
	defer conn.Close(t.Context())
	for refusal, setup := range map[string]string{
		"foreign key of its own": "create table direct (id text references low);",
		"first disable":          "create rule lose as on insert to ranged do instead nothing; alter table ranged enable always rule lose;",
	} {
		_, err := conn.Exec(t.Context(), setup+move).ReadAll()
		if err == nil || !strings.Contains(err.Error(), refusal) {
			t.Errorf("after %s got %v, want %q", setup, err, refusal)
		}
	}
}

// Release 0.5 made the indexes of a branch invalid without a mark. pg_dump omits those.
func TestInvalidIndexesAreNamed(t *testing.T) {
	s := libraryScene{undoScene: undoScene{T: t, node: newNode(t), primary: newPrimary(t), database: "shop"}}
	s.common = []string{"--clones", newCloneHome(t, s.node).Dir}
	s.primary.MustSQL(t, "postgres", "create database shop")
	s.commit(`create table keyed (id text primary key); create table indexed (id text); create unique index once on indexed (id);
		create table kept (id text unique); update pg_index set indisvalid = false where indrelid::regclass::text in ('keyed', 'indexed', 'kept')`)
	attach(t, s.node, s.primary)
	into := s.primary.URI("shop")
	undo := func(xid string) []string { return s.onClone("undo", "--xid", xid, "--into", into, "--apply") }
	s.says("public.once was invalid", undo(s.commit("drop table indexed"))...)
	xid := s.commit("drop table keyed")
	s.says("public.keyed_pkey was invalid", undo(xid)...)
	s.commit("drop table keyed")
	s.says("public.keyed_pkey was invalid",
		s.onClone("rescue", "--database", "shop", "--table", "keyed", "--definition", "--xid", xid, "--before", "--into", into)...)
	s.says("public.kept_id_key was invalid", undo(dropShop(t, s.primary.URI("postgres")))...)
}
