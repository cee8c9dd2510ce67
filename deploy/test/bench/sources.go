package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// sources measures what sources cost a cluster, and what they do to each other.
func (b *bench) sources(ctx context.Context) (failed error) {
	for _, step := range []func(*fleet, context.Context) error{(*fleet).idle, (*fleet).lag, (*fleet).spread} {
		f := &fleet{bench: b, dir: filepath.Join(b.work, "sources")}
		failed = errors.Join(failed, step(f, ctx), f.close())
	}
	return failed
}

// fleet has the primaries and nodes of one measurement.
type fleet struct {
	*bench
	dir   string
	stops []func() error
}

func (f *fleet) close() error { return errors.Join(closeAll(f.stops), os.RemoveAll(f.dir)) }

// node starts a node with an object store.
func (f *fleet) node(ctx context.Context, name string) (*served, error) {
	dir := filepath.Join(f.dir, name)
	n, err := f.serve(ctx, dir, nil, "--store", "file://"+filepath.Join(dir, "objects"))
	if err == nil {
		f.stops = append(f.stops, n.stop)
	}
	return n, err
}

// follow starts a primary that has only what initdb made, and attaches it as a source.
func (f *fleet) follow(ctx context.Context, n *nodetest.Node, source string) (*pgtest.Server, error) {
	s, err := pgtest.Start(ctx, pgtest.Config{
		Dir: filepath.Join(f.dir, source), InitdbArgs: []string{"--wal-segsize=1"}, Settings: map[string]string{"shared_buffers": "2MB", "max_connections": "20", "autovacuum": "off"},
	})
	if err != nil {
		return nil, err
	}
	f.stops = append(f.stops, s.Close)
	return s, f.attach(ctx, n, source, s)
}

func (f *fleet) attach(ctx context.Context, n *nodetest.Node, source string, s *pgtest.Server) error {
	return command(ctx, f.everpage, nil, "attach", s.URI("postgres"), "--wait", "--source", source, "--server", n.Address())
}

// idle compares a node with many idle sources and a node with one, side by side.
func (f *fleet) idle(ctx context.Context) (err error) {
	var nodes [2]*served
	for i, sources := range []int{f.idleSources, 1} {
		if nodes[i], err = f.node(ctx, fmt.Sprint("node", i)); err != nil {
			return err
		}
		progress("sources: attaching %d to a node", sources)
		for k := range sources {
			if _, err := f.follow(ctx, nodes[i].Node, fmt.Sprintf("idle%d_%d", i, k)); err != nil {
				return err
			}
		}
	}
	// A new primary writes a little more WAL. That is uploaded, and then flushed.
	if err := errors.Join(retry.Sleep(ctx, f.idleFor), nodes[0].call(ctx, nil, "backup", "now"), nodes[1].call(ctx, nil, "backup", "now"),
		retry.Sleep(ctx, f.idleFor)); err != nil {
		return err
	}
	var before [2]usage
	var rss [2][]float64
	for i, n := range nodes {
		if before[i], err = usageOf(n.Pid()); err != nil {
			return err
		}
	}
	began, stop := time.Now(), nodes[0].profile(ctx, "idle")
	defer stop()
	for time.Since(began) < f.idleFor {
		for i, n := range nodes {
			kib, err := procValue(fmt.Sprintf("/proc/%d/status", n.Pid()), "VmRSS:")
			if err != nil {
				return err
			}
			rss[i] = append(rss[i], kib/1024)
		}
		if err := retry.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
	var cpu, size [2]float64
	for i, n := range nodes {
		now, err := usageOf(n.Pid())
		if err != nil {
			return err
		}
		cpu[i], size[i] = 100*now.minus(before[i]).cpu/time.Since(began).Seconds(), float64(disk.Used(n.Data()))/1e6
	}
	what, many := fmt.Sprintf("%d idle sources, beyond one: ", f.idleSources), fmt.Sprintf("%d sources", f.idleSources)
	all, one := of(many, "MiB", rss[0]...), of("one source", "MiB", rss[1]...)
	more := all.Median - one.Median
	f.report.add(what+"memory", "≤ 100 MiB", more <= 100,
		fmt.Sprintf("two nodes with an object store in a directory, each source a primary as initdb made it, without autovacuum; measured for %s, starting %s after the last attach", f.idleFor, 2*f.idleFor),
		of("resident", "MiB", more), all, one)
	f.report.add(what+"CPU", "≤ 5 % of a core", cpu[0]-cpu[1] <= 5, "", of("CPU", "% of a core", cpu[0]-cpu[1]), of(many, "%", cpu[0]), of("one source", "%", cpu[1]))
	f.report.add(what+"disk", "", true, "", of("data directory", "MB", size[0]-size[1]), of(many, "MB", size[0]), of("one source", "MB", size[1]))
	return nil
}

// lag measures how long the commits of a small source take to become readable while a large one keeps the node busy.
func (f *fleet) lag(ctx context.Context) error {
	n, err := f.node(ctx, "node")
	if err != nil {
		return err
	}
	small, err := f.follow(ctx, n.Node, "small")
	if err != nil {
		return err
	}
	large, err := pgtest.Start(ctx, pgtest.Config{Dir: filepath.Join(f.dir, "large"), Settings: nodeSettings()})
	if err != nil {
		return err
	}
	f.stops = append(f.stops, large.Close)
	if _, err := large.Pgbench(ctx, "-i", "-q", "-s", strconv.Itoa(f.lostScale)); err != nil {
		return err
	}
	size, err := databaseSize(ctx, large)
	if err != nil {
		return err
	}
	for _, step := range []struct {
		what string
		run  func() (note string, err error)
	}{
		{"a base backup", func() (string, error) {
			return fmt.Sprintf("from a commit until it is readable, while the node imports %.0f MB of another source", size/1e6), f.attach(ctx, n.Node, "large", large)
		}},
		{"a burst", func() (string, error) {
			bytes, err := write(ctx, n.Source("large"), large, "update pgbench_accounts set abalance = abalance + 1")
			return fmt.Sprintf("the same while the other source updates all rows in one statement, with %.0f MB of WAL", bytes/1e6), err
		}},
	} {
		settle()
		var lags []float64
		var failed error
		stop := repeat(func() {
			seconds, err := commitLag(ctx, n.Source("small"), small)
			lags = append(lags, seconds)
			if failed == nil {
				failed = err
			}
			time.Sleep(100 * time.Millisecond)
		})
		note, err := step.run()
		stop()
		if err := errors.Join(err, failed); err != nil {
			return err
		}
		longest := slices.Max(lags)
		f.report.add("longest lag of a source beside "+step.what, "< 2 s", longest < 2, note, of("longest", "s", longest), of(fmt.Sprintf("all %d commits", len(lags)), "s", lags...))
	}
	return nil
}

// commitLag commits a transaction, and returns the seconds from then until it is readable.
func commitLag(ctx context.Context, source *nodetest.Node, s *pgtest.Server) (float64, error) {
	rows, err := s.SQL(ctx, "postgres", "create table if not exists beats (at timestamptz)", "insert into beats values (now())", "select pg_current_wal_flush_lsn()")
	if err != nil {
		return 0, err
	}
	began := time.Now()
	at, err := pg.ParseLSN(rows[0][0])
	if err == nil {
		err = waitHosts(ctx, source, at)
	}
	return time.Since(began).Seconds(), err
}

// write runs a statement, waits until the source's hosts have ingested it, and returns the bytes of its WAL.
func write(ctx context.Context, source *nodetest.Node, s *pgtest.Server, sql string) (float64, error) {
	from, err := walPosition(ctx, s)
	if err != nil {
		return 0, err
	}
	if _, err := s.SQL(ctx, "postgres", "set synchronous_commit = on", sql); err != nil {
		return 0, err
	}
	to, err := walPosition(ctx, s)
	if err != nil {
		return 0, err
	}
	return float64(to - from), waitHosts(ctx, source, to)
}

// waitHosts waits until all hosts of a source can read an LSN.
func waitHosts(ctx context.Context, source *nodetest.Node, at pg.LSN) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	for began := time.Now(); ; {
		hosts, err := source.Members(ctx)
		if len(hosts) > 0 && !slices.ContainsFunc(hosts, func(m nodetest.Member) bool { return m.Readable < at }) {
			return nil
		}
		if retry.Sleep(ctx, 5*time.Millisecond+time.Since(began)/20) != nil {
			return errors.Join(fmt.Errorf("source %s does not reach %s: %+v: %w", source.SourceName(), at, hosts, context.Cause(ctx)), err)
		}
	}
}

// spread measures how much of the WAL of equal sources the busiest node of a cluster decodes.
func (f *fleet) spread(ctx context.Context) error {
	const nodes, replicas = 6, 3
	dir := filepath.Join(f.dir, "nodes")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	c, err := nodetest.StartCluster(ctx, nodes, nodetest.Config{Binary: f.everpage, Data: dir}, func(i int, c *nodetest.Config) {
		if i == 0 {
			c.Args = append(c.Args, "--replicas", strconv.Itoa(replicas))
		}
	})
	if err != nil {
		return err
	}
	f.stops = append(f.stops, c.Close)
	progress("sources: attaching %d to %d nodes", f.spreadSources, nodes)
	primaries := map[string]*pgtest.Server{}
	for i := range f.spreadSources {
		name := fmt.Sprint("equal", i)
		if primaries[name], err = f.follow(ctx, c.Nodes[0], name); err != nil {
			return err
		}
	}
	decoded, total := make([]float64, nodes), 0.0
	for _, name := range slices.Sorted(maps.Keys(primaries)) {
		bytes, err := write(ctx, c.Nodes[0].Source(name), primaries[name], "create table numbers as select generate_series(1, 100000)")
		if err != nil {
			return err
		}
		total += bytes
		for i, n := range c.Nodes {
			if spools, _ := filepath.Glob(filepath.Join(n.Data(), "sources", name+".*", "spool")); len(spools) > 0 { // the pattern is valid
				decoded[i] += bytes
			}
		}
	}
	var sum float64
	for i := range decoded {
		decoded[i] *= 100 / total
		sum += decoded[i]
	}
	if sum < 100*replicas-1 {
		return fmt.Errorf("the nodes together have received %.0f %% of the WAL, too little for %d replicas", sum, replicas)
	}
	most := slices.Max(decoded)
	f.report.add("share of all WAL that the busiest node decodes", "≤ 60 %", most <= 60,
		fmt.Sprintf("%d equal sources on %d nodes with %d replicas; a node counts with all WAL of each source for which it has a spool", f.spreadSources, nodes, replicas),
		of("busiest", "%", most), of("all nodes", "%", decoded...))
	return nil
}
