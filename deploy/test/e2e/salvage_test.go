package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// damagedSource is a primary on which some pages had a wrong checksum when it was attached.
type damagedSource struct {
	primary  *pgtest.Server
	node     *nodetest.Node
	home     cloneHome
	logsFile string
	intact   string // the number of rows of logs that are in other blocks than damagedBlock
}

const damagedBlock = 133

// newDamagedSource attaches such a primary to a node.
func newDamagedSource(t *testing.T, node *nodetest.Node) damagedSource {
	s := pgtest.New(t, pgtest.Config{InitdbArgs: []string{"--data-checksums"}, Settings: primarySettings(map[string]string{"autovacuum": "off"})})
	s.MustSQL(t, "postgres",
		"create table logs (i int primary key, line text) with (fillfactor = 10)", "insert into logs select generate_series(1, 8000)", "vacuum freeze logs",
		"create table orders (i int primary key)", "insert into orders select generate_series(1, 1000)",
		`create schema "user"`, `create table "user".t as select generate_series(1, 1000) i`, `create index "a ""b" on "user".t (i)`,
		"create table docs as select string_agg(md5(i::text), '') body from generate_series(1, 1000) i",
		"create unlogged table scratch (i int primary key)")
	value := func(sql string) string { return mustQuery(t, s.URI("postgres"), sql) }
	file := func(name string) string { return value("select pg_relation_filepath('" + name + "')") }
	d := damagedSource{primary: s, node: node, logsFile: file("logs")}
	d.intact = value(fmt.Sprint("select count(*) from logs where (ctid::text::point)[0] <> ", damagedBlock))
	toast := value("select reltoastrelid::regclass from pg_class where relname = 'docs'")
	blocks := map[string]int64{
		d.logsFile: damagedBlock, file(`"user"."a ""b"`): 1, file(toast): 1,
		file("scratch_pkey") + "_init": 0, file("pg_ts_config_map_index"): 1,
	}
	corruptBlocks(t, s, blocks)
	attach(t, d.node, s)
	caughtUp(t, d.node, s)
	d.home = newCloneHome(t, d.node)
	return d
}

// corruptBlocks restarts a server with a wrong checksum in one block of each of some files.
func corruptBlocks(t *testing.T, s *pgtest.Server, blocks map[string]int64) {
	noError(t, s.Stop(t.Context(), pgtest.Fast))
	for name, block := range blocks {
		f, err := os.OpenFile(filepath.Join(s.DataDir(), name), os.O_WRONLY, 0)
		noError(t, err)
		_, err = f.WriteAt([]byte("XXXX"), block*pg.BlockSize+6000)
		noError(t, errors.Join(err, f.Close()))
	}
	noError(t, s.StartAgain(t.Context()))
}

func TestDamageCostsOnlyItsPages_Slow(t *testing.T) {
	t.Parallel()
	d := newDamagedSource(t, newNode(t))
	t.Run("reports", d.reports)
	t.Run("refusals", d.refusals)
	t.Run("clones", d.clones)
	t.Run("rows", d.rows)
	t.Run("mount", d.mount)
	t.Run("in place", d.inPlace)
	t.Run("cluster", everyNodeReportsAllDamage)
	t.Run("many relations", truncatedReportSaysSo)
}

// truncatedReportSaysSo damages more relations than a node lists. Only one of two nodes stores the shard, so the other one
// depends on its report.
func truncatedReportSaysSo(t *testing.T) {
	s := pgtest.New(t, pgtest.Config{InitdbArgs: []string{"--data-checksums"}, Settings: primarySettings(map[string]string{"autovacuum": "off"})})
	s.MustSQL(t, "postgres", `do $$ begin for i in 1..201 loop execute format('create table many_%s as select 1 i', i); end loop; end $$`)
	files := mustQuery(t, s.URI("postgres"), "select string_agg(pg_relation_filepath(oid), ' ') from pg_class where relname ~ '^many_'")
	blocks := map[string]int64{}
	for file := range strings.FieldsSeq(files) {
		blocks[file] = 0
	}
	corruptBlocks(t, s, blocks)

	nodes := newCluster(t, 2, "--shards", "1", "--replicas", "1")
	attach(t, nodes[0], s)
	for _, node := range nodes {
		caughtUp(t, node, s)
		for _, command := range [][]string{{"info"}, {"repair", "--dry-run"}} {
			out := node.Must(t, command...)
			if strings.Count(out, "public.many_") != 200 || !strings.Contains(out, "1 of the shards were not fully checked for damage") {
				t.Errorf("%s does not list 200 relations and say that there may be more:\n%s", command, out)
			}
		}
	}
}

// everyNodeReportsAllDamage uses nodes that each store a third of the shards.
func everyNodeReportsAllDamage(t *testing.T) {
	nodes := newCluster(t, 3, "--shards", "9", "--replicas", "1", "--dead-after", "1h")
	d := newDamagedSource(t, nodes[0])
	settled(t, nodes[0], map[string]int{"node1": 3, "node2": 3, "node3": 3})
	for _, node := range nodes {
		caughtUp(t, node, d.primary)
	}
	for i, node := range nodes {
		for _, command := range [][]string{{"info"}, {"repair", "--dry-run"}, {"doctor"}} {
			out := node.Run(t.Context(), command...).Stdout
			for _, name := range []string{"public.logs", "index of user.t", "toast table of public.docs", "scratch_pkey", "pg_ts_config_map_index"} {
				if !strings.Contains(out, name) {
					t.Errorf("%s on node%d does not name %s:\n%s", command, i+1, name, out)
				}
			}
			if strings.Contains(out, "not fully checked for damage") {
				t.Errorf("%s on node%d leaves out shards:\n%s", command, i+1, out)
			}
		}
	}

	nodes[2].Kill9()
	for _, command := range [][]string{{"info"}, {"repair", "--dry-run"}} {
		eventually(t, command[0]+" says that it leaves out the dead node's shards", func() (bool, string) {
			r := nodes[0].Run(t.Context(), command...)
			return strings.Contains(r.Stdout, "3 of the shards were not fully checked for damage"), r.Stdout + r.Stderr
		})
	}
}

// reports asks for the damage before the node's periodic inspection is due.
func (d damagedSource) reports(t *testing.T) {
	check := func(when string) {
		t.Helper()
		if out := d.node.Must(t, "info"); !strings.Contains(out, "postgres.public.logs") {
			t.Errorf("%s, info does not name the damaged table:\n%s", when, out)
		}
	}
	check("after the base backup")
	noError(t, d.node.Stop())
	noError(t, d.node.StartAgain(t.Context()))
	check("after a restart")
	caughtUp(t, d.node, d.primary)
}

func (d damagedSource) refusals(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "refused")
	refused(t, d.node, 1, []string{"public.logs", "--salvage"}, "restore", dir)
	refused(t, d.node, 1, []string{"it is not an index"}, "restore", dir, "--allow-missing")
	refused(t, d.node, 2, []string{"--standby"}, "restore", dir, "--salvage", "--standby")
	r := d.node.Run(t.Context(), "prove", "--sample", "8kB", "--clones", d.home.Dir)
	if r.Code != 6 || !strings.Contains(r.Stdout, "known damage: "+d.logsFile) || strings.Contains(r.Stdout, "could not start") {
		t.Errorf("prove: %+v", r)
	}
}

func (d damagedSource) clones(t *testing.T) {
	check := func(uri, failure string) {
		t.Helper()
		queryFails(t, uri, "select max(ctid) from logs", failure)
		mustQuery(t, uri, "select sum(i) from orders")
	}
	mounted := d.home.create(t, "mounted")
	if !strings.Contains(fmt.Sprint(mounted.Damaged), "public.logs") {
		t.Errorf("the clone is not described as damaged: %q", mounted.Damaged)
	}
	wantOnlyDamagedBlock(t, filepath.Join(d.home.Dir, "mounted", "mount", d.logsFile))
	check(mounted.URI, "Input/output error")
	refused(t, d.node, 1, []string{"damaged pages: 5"}, "clone", "hydrate", "mounted", "--clones", d.home.Dir)
	for _, sql := range []string{`drop table logs, docs, scratch, "user".t`, "reindex index pg_ts_config_map_index"} {
		noError(t, connectTo(t, mounted.URI).Exec(t.Context(), sql).Close())
	}
	d.node.Must(t, "clone", "hydrate", "mounted", "--clones", d.home.Dir)
	check(d.home.create(t, "copied", "--copy").URI, "invalid page in block")

	endpoint := newEndpointIn(t, d.node, d.home, everpage)
	r := d.node.Run(t.Context(), "branch", "--endpoint", endpoint.address(), "create", "b")
	if r.Code != 0 || !strings.Contains(r.Stderr, "warning: some pages are damaged") {
		t.Fatalf("branch create: %+v", r)
	}
	check(strings.TrimSpace(r.Stdout), "Input/output error")
}

func (d damagedSource) rows(t *testing.T) {
	xid := mustQuery(t, d.primary.URI("postgres"), "with gone as (delete from orders where i > 500) select txid_current()")
	caughtUp(t, d.node, d.primary)
	d.node.Must(t, "undo", xid, "--clones", d.home.Dir)
	rescue := func(table string) []string {
		return []string{"rescue", table, "--xid", xid, "--before", "--file", filepath.Join(t.TempDir(), "rows.sql"), "--clones", d.home.Dir}
	}
	d.node.Must(t, rescue("orders")...)
	refused(t, d.node, 1, []string{"public.logs", "wrong checksum", "in Everpage's history", "--salvage --lsn"}, rescue("logs")...)

	// The plan of this undo reads every page of the table.
	d.primary.MustSQL(t, "postgres", "alter table logs add extra int default 1")
	dropped := d.primary.MustSQL(t, "postgres", "begin", "select txid_current()", "alter table logs drop extra", "commit")[0][0]
	caughtUp(t, d.node, d.primary)
	refused(t, d.node, 1, []string{"are not known", "in Everpage's history", "--salvage --lsn"}, "undo", dropped, "--clones", d.home.Dir)

	// Here it is the primary that reads the damaged page.
	d.primary.MustSQL(t, "postgres", "create function reads_logs() returns bool language sql as 'select count(line) >= 0 from public.logs'",
		"alter table orders add check (reads_logs()) not valid")
	refused(t, d.node, 1, []string{"on the server of --into", "zero_damaged_pages"},
		"undo", xid, "--apply", "--into", d.primary.ConnString("postgres"), "--clones", d.home.Dir)
}

func (d damagedSource) mount(t *testing.T) {
	dir := filepath.Join(dirOfServer(t, d.primary, ""), "data")
	restore := func(args ...string) []string {
		return append([]string{"restore", dir, "--clones", d.home.Dir}, args...)
	}
	d.node.Must(t, restore("--mount")...)
	t.Cleanup(func() { d.node.Run(context.Background(), restore("--unmount", "--force")...) })
	wantOnlyDamagedBlock(t, filepath.Join(dir, d.logsFile))
	s := openServer(t, dir, pgtest.Config{})
	s.MustSQL(t, "postgres", "create table written as select 42 i", "alter index logs_pkey rename to renamed")
	eventually(t, "the intact pages arrive", func() (bool, string) {
		text := d.node.Must(t, restore("--remount")...)
		return strings.Contains(text, "--unmount --salvage"), text
	})
	s.MustSQL(t, "postgres", "drop table scratch", "checkpoint")
	refused(t, d.node, 1, nil, restore("--unmount", "--salvage")...)
	noError(t, s.Stop(t.Context(), pgtest.Immediate))
	refused(t, d.node, 1, []string{"not shut down cleanly"}, restore("--unmount", "--salvage")...)
	noError(t, s.StartAgain(t.Context()))
	noError(t, s.Stop(t.Context(), pgtest.Fast))
	refused(t, d.node, 1, []string{"not local"}, restore("--unmount")...)

	report := d.salvage(t, 4, restore("--unmount")...)
	if !slices.Contains(report.Indexes, datadir.StaleIndex{Name: "postgres.public.renamed"}) || len(report.Adjusted) > 0 {
		t.Errorf("report: %+v", report)
	}
	noError(t, s.StartAgain(t.Context()))
	s.MustSQL(t, "postgres", "select 1 / count(*) from written")
	d.mend(t, s, report)
}

func (d damagedSource) inPlace(t *testing.T) {
	noError(t, d.primary.Stop(t.Context(), pgtest.Fast))
	dir := filepath.Join(dirOfServer(t, d.primary, ""), "data")
	report := d.salvage(t, 5, "restore", dir, "--in-place")
	s := openServer(t, dir, pgtest.Config{Port: d.primary.Port()})
	d.wantIntactRows(t, s) // the stale index would count the lost rows too
	eventually(t, "the node refuses to follow", func() (bool, string) {
		text := d.node.Run(t.Context(), "doctor").Stdout
		return strings.Contains(text, "restored with --salvage"), text
	})
	d.mend(t, s, report)
	d.node.Must(t, "attach", s.ConnString("postgres"), "--new-history", "--wait")
	d.node.Must(t, "restore", filepath.Join(t.TempDir(), "whole"), "--salvage")
}

// wantOnlyDamagedBlock reads a file in order, which makes the kernel read ahead.
func wantOnlyDamagedBlock(t *testing.T, path string) {
	t.Helper()
	f, err := os.Open(path)
	noError(t, err)
	defer f.Close()
	page := make(pg.Page, pg.BlockSize)
	for block := int64(0); ; block++ {
		_, err := f.ReadAt(page, block*pg.BlockSize)
		switch {
		case block > damagedBlock && err == io.EOF:
			return
		case block == damagedBlock && errors.Is(err, syscall.EIO):
		case block == damagedBlock || err != nil || page.IsNew():
			t.Fatalf("block %d: %v", block, err)
		}
	}
}

func (d damagedSource) salvage(t *testing.T, pages int, args ...string) datadir.Salvage {
	t.Helper()
	r := d.node.Run(t.Context(), append(args, "--salvage", "-o", "json")...)
	var printed struct{ Salvage datadir.Salvage }
	if err := json.Unmarshal([]byte(r.Stdout), &printed); err != nil || r.Code != 1 || printed.Salvage.Pages != pages {
		t.Fatalf("%v: %+v", err, r)
	}
	for _, want := range []string{fmt.Sprintf("[{%d %[1]d}]} postgres.public.logs", damagedBlock), "long values of postgres.public.docs"} {
		if got := fmt.Sprint(printed.Salvage.Relations); !strings.Contains(got, want) {
			t.Errorf("%s lacks %q", got, want)
		}
	}
	return printed.Salvage
}

func (d damagedSource) wantIntactRows(t *testing.T, s *pgtest.Server) {
	t.Helper()
	if got := s.MustSQL(t, "postgres", "set enable_seqscan = off; select count(*) from logs")[0][0]; got != d.intact {
		t.Errorf("logs has %s rows, want %s", got, d.intact)
	}
}

// mend follows the advice of a report, after which PostgreSQL must find nothing wrong.
func (d damagedSource) mend(t *testing.T, s *pgtest.Server, report datadir.Salvage) {
	t.Helper()
	for _, step := range report.Steps {
		s.MustSQL(t, step.Database, step.SQL)
	}
	s.MustSQL(t, "postgres", "delete from docs", "vacuum docs", "create extension pg_visibility")
	const wrong = `select blkno from pg_visibility('logs') where all_visible and not pd_all_visible
		union all select indexrelid::int8 from pg_index where not indisvalid`
	if rows := s.MustSQL(t, "postgres", wrong); len(rows) > 0 {
		t.Errorf("wrong visibility bits or invalid indexes: %v", rows)
	}
	d.wantIntactRows(t, s)
	if out, err := s.Amcheck(t.Context()); err != nil || out != "" {
		t.Errorf("pg_amcheck: %v: %s", err, out)
	}
}
