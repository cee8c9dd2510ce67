//go:build long

package e2e

import (
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

const expiryDigest = `select concat_ws(' ', (select md5(string_agg(t::text, '' order by id)) from hot t),
	(select md5(string_agg(t::text, '' order by id)) from cold t), (select md5(string_agg(t::text, '' order by i)) from log t))`

// expiring is a primary whose lineages end and expire, and what it had at the moments that must survive.
type expiring struct {
	t       *testing.T
	primary *pgtest.Server
	node    *nodetest.Node
	store   string
	want    map[string]string // expiryDigest, by the flag that names a target
}

func newExpiring(t *testing.T, rows int, args ...string) *expiring {
	shortenTimers(t)
	x := &expiring{t: t, primary: smallSegmentPrimary(t, 0), store: t.TempDir(), want: map[string]string{}}
	x.sql(`create function noise() returns text volatile language sql as 'select string_agg(md5(random()::text), '''') from generate_series(1, 12)'`,
		fmt.Sprintf("create table hot as select id, noise() from generate_series(1, %d) id", rows),
		fmt.Sprintf("create table cold as select id, noise() from generate_series(1, %d) id", 2*rows),
		"alter table hot add primary key (id)")
	x.node = x.newNode(args...)
	attach(t, x.node, x.primary)
	return x
}

func (x *expiring) newNode(args ...string) *nodetest.Node {
	common := []string{"--store", "file://" + x.store, "--archive-every", "300ms", "--gc-grace", "2s", "--wal-keep-size", "1MB"}
	return newNode(x.t, slices.Concat(args, common)...)
}

func (x *expiring) sql(statements ...string) [][]string {
	x.t.Helper()
	return x.primary.MustSQL(x.t, "postgres", statements...)
}

// run repeats a command until it succeeds, because an upload may outlast the short grace period.
func (x *expiring) run(args ...string) {
	x.t.Helper()
	eventually(x.t, fmt.Sprint(args, " succeeds"), succeeds(x.t, x.node, args...))
}

// work changes every page of one table, and replaces the files of another.
func (x *expiring) work() pg.LSN {
	x.sql("checkpoint", "update hot set noise = noise() where id % 10 = 0", "vacuum hot",
		"truncate log", "insert into log select i, noise() from generate_series(1, 200) i")
	return caughtUp(x.t, x.node, x.primary)
}

func (x *expiring) keep(name string) {
	x.want["--name="+name] = x.sql(expiryDigest)[0][0]
	x.run("keep", "add", name, caughtUp(x.t, x.node, x.primary).String())
}

// restart crashes the primary while a client commits. With promote, it continues on a new timeline.
func (x *expiring) restart(promote bool) {
	ctx := x.t.Context()
	var load sync.WaitGroup
	load.Go(func() {
		// The crash ends it.
		_, _ = x.primary.SQL(ctx, "postgres", `do $$ begin for i in 1000..100000 loop
			insert into log values (i, noise()); commit; perform pg_sleep(0.005); end loop; end $$`)
	})
	noError(x.t, x.primary.WaitTrue(ctx, "select max(i) > 1010 from log"))
	noError(x.t, x.primary.Stop(ctx, pgtest.Immediate))
	load.Wait()
	if promote {
		noError(x.t, x.primary.MakeStandby())
	}
	noError(x.t, x.primary.StartAgain(ctx))
	if promote {
		x.sql("select pg_promote()")
	}
}

// shownLineage is a row of retention show.
type shownLineage struct {
	Branch  uint32
	Expired bool
	Horizon pg.LSN `json:"horizon_lsn"`
	HeldBy  string `json:"held_by"`
}

func (x *expiring) lineages() []shownLineage {
	var shown struct{ Branches []shownLineage }
	noError(x.t, x.node.JSON(x.t.Context(), &shown, "retention", "show"))
	return shown.Branches
}

// settle lets all work so far expire and waits until it is collected. It records a moment that is still retained.
func (x *expiring) settle() {
	x.run("retention", "set", "256kB")
	end := x.work()
	x.sql("select pg_logical_emit_message(true, 'padding', repeat('x', 2000000))")
	x.want["--lsn="+caughtUp(x.t, x.node, x.primary).String()] = x.sql(expiryDigest)[0][0]
	x.sql("delete from log where i > 100")
	caughtUp(x.t, x.node, x.primary)
	eventually(x.t, "all ended lineages have expired", func() (bool, string) {
		x.run("backup", "now")
		x.run("gc")
		list := x.lineages()
		retained := slices.IndexFunc(list, func(l shownLineage) bool { return !l.Expired })
		return retained == len(list)-1 && list[retained].Horizon > end, fmt.Sprintf("%+v", list)
	})
	x.run("gc")
	x.run("backup", "now")
	x.sql("select pg_sleep(2.5)") // the grace period
	x.run("gc")
}

func (x *expiring) compare(n *nodetest.Node) {
	x.t.Helper()
	for target, want := range x.want {
		dir := filepath.Join(x.t.TempDir(), "restored")
		n.Must(x.t, "restore", dir, target)
		s := restoredServer(x.t, dir)
		if got := s.MustSQL(x.t, "postgres", expiryDigest)[0][0]; got != want {
			x.t.Errorf("%s has the digest %s, want %s", target, got, want)
		}
		s.Close()
	}
}

// compareRecovered loses the node, and compares what a new one recovers.
func (x *expiring) compareRecovered(args ...string) {
	before := x.lineages()
	x.node.Kill9()
	x.node = x.newNode(append(args, "--recover")...)
	x.compare(x.node)
	restored(x.t, x.node)
	if after := x.lineages(); !slices.EqualFunc(before, after, func(a, b shownLineage) bool { return a.Expired == b.Expired }) {
		x.t.Errorf("the lineages were %+v, and are %+v after the recovery", before, after)
	}
	x.run("backup", "now")
	x.node.Must(x.t, "verify")
	x.node.Must(x.t, "check")
}

// storeBytes returns the size of the object store, and logs its parts.
func (x *expiring) storeBytes() (total int64) {
	parts := map[string]int64{}
	err := filepath.WalkDir(x.store, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		if info, err := d.Info(); err == nil { // it may have been deleted since
			part, _, _ := strings.Cut(strings.TrimPrefix(path, x.store+"/"), "/")
			parts[part] += info.Size()
			total += info.Size()
		}
		return nil
	})
	noError(x.t, err)
	x.t.Logf("the object store has %d bytes: %v\n%s", total, parts, x.node.Must(x.t, "retention", "show"))
	return total
}

// awaitOneTimeline waits until the archive and the node's spool have only WAL of the current timeline.
func (x *expiring) awaitOneTimeline() {
	current := x.sql("select left(pg_walfile_name(pg_current_wal_lsn()), 8)")[0][0]
	eventually(x.t, "the WAL of expired lineages is deleted", func() (bool, string) {
		archived, _ := filepath.Glob(filepath.Join(x.store, "wal/*/*/0*"))
		spooled, _ := filepath.Glob(filepath.Join(x.node.Data(), "spool/0*"))
		old := slices.DeleteFunc(slices.Concat(archived, spooled), func(path string) bool { return strings.HasPrefix(filepath.Base(path), current) })
		return len(old) == 0 && len(archived) > 0 && len(spooled) > 0, fmt.Sprint(old)
	})
}

// The same work takes at most a third more space after 20 failovers than after 20 restarts. The sizes are compared once
// the kept points are removed: versions of a page are compressed together only within one lineage.
func TestRetentionAfterTwentyFailovers(t *testing.T) {
	sizes := map[bool]int64{}
	withPoints := map[bool]int64{}
	needed := map[bool]int64{}
	for _, promote := range []bool{true, false} {
		t.Run(fmt.Sprint("promote=", promote), func(t *testing.T) {
			x := newExpiring(t, 10_000, "--segment-blocks", "131072") // the default
			x.run("retention", "set", "8MB")
			for round := range 20 {
				x.work()
				if round == 3 || round == 12 {
					x.keep(fmt.Sprint("round-", round))
				}
				x.run("backup", "now")
				x.restart(promote)
			}
			x.settle()
			withPoints[promote] = x.storeBytes()
			if promote {
				x.awaitOneTimeline()
				x.compare(x.node)
				x.compareRecovered("--segment-blocks", "131072")
			}
			x.run("keep", "rm", "round-3", "--yes")
			x.run("keep", "rm", "round-12", "--yes")
			clear(x.want)
			x.settle()
			x.compare(x.node)
			sizes[promote] = x.storeBytes()
			needed[promote] = x.neededBytes()
		})
	}
	t.Logf("with failovers and two kept points, all objects take %.2f times as much", float64(withPoints[true])/float64(withPoints[false]))
	// The second measure leaves out dead layers in shared objects, which could favour either side.
	for what, bytes := range map[string]map[bool]int64{"all objects": sizes, "the current layers and WAL": needed} {
		ratio := float64(bytes[true]) / float64(bytes[false])
		t.Logf("with failovers, %s take %.2f times as much", what, ratio)
		if ratio > 4.0/3 {
			t.Errorf("%s take more than a third more", what)
		}
	}
}

// neededBytes returns the total of retention show.
func (x *expiring) neededBytes() int64 {
	var shown struct {
		Costs struct{ Parts []struct{ Bytes int64 } }
	}
	if err := x.node.JSON(x.t.Context(), &shown, "retention", "show"); err != nil || len(shown.Costs.Parts) == 0 {
		x.t.Fatalf("retention show has no costs: %v", err)
	}
	return shown.Costs.Parts[len(shown.Costs.Parts)-1].Bytes
}

// A lineage that a restore in place abandons stays for its kept point, and disappears with that. The pruned lineages
// can move to another node, and be read from the object store.
func TestRetentionAfterRestoresInPlace(t *testing.T) {
	x := newExpiring(t, 2000, "--shards", "4")
	x.work()
	x.keep("shared")
	fork := x.work()
	x.work()
	x.restart(true)
	x.work()
	x.keep("abandoned")
	x.work()
	dir := filepath.Join(t.TempDir(), "in-place")
	x.node.Must(t, "restore", dir, "--lsn", fork.String(), "--in-place")
	x.primary = inPlace(t, x.primary, dir)
	onBranch(t, x.node, 3, 3)
	x.run("backup", "now")
	x.settle()
	x.awaitOneTimeline()
	if list := x.lineages(); len(list) != 3 || list[1].HeldBy != "the kept point abandoned" {
		t.Errorf("retention show lists %+v", list)
	}
	refused(t, x.node, 4, []string{"has expired"}, "restore", filepath.Join(t.TempDir(), "end"), "--branch", "2")

	first := x.node
	x.node = x.newNode("--node", "node2", "--join", first.Address(), "--local-history", "1s")
	settled(t, first, map[string]int{"node1": 4, "node2": 4})
	x.run("node", "drain", "node1")
	x.run("node", "remove", "node1")
	first.Kill9()
	x.run("gc")
	x.compare(x.node)

	x.run("keep", "rm", "abandoned", "--yes")
	delete(x.want, "--name=abandoned")
	eventually(t, "the abandoned lineage is gone", func() (bool, string) {
		x.run("gc")
		objects, _ := filepath.Glob(filepath.Join(x.store, "layers/*2/*"))
		list := x.lineages()
		return len(list) == 2 && len(objects) == 0, fmt.Sprint(list, objects)
	})
	x.run("backup", "now")
	x.compareRecovered("--shards", "4", "--local-history", "1s")
}
