package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/retry"
)

// layout is a cluster whose cost is compared with a single node's. A goal of 0 is none.
type layout struct {
	nodes, replicas int
	partitions      int // of each table; 0: none

	busiest, idlest, total float64 // goals for CPU time
}

var layouts = []layout{
	{nodes: 6, replicas: 1, busiest: 0.55, idlest: 0.12, total: 2},
	{nodes: 6, replicas: 1, partitions: 24, busiest: 0.35},
	{nodes: 6, replicas: 3, partitions: 24},
	{nodes: 12, replicas: 1, partitions: 24},
}

func (l layout) String() string {
	text := fmt.Sprintf("%d nodes, %d replicas", l.nodes, l.replicas)
	if l.replicas == 1 {
		text = fmt.Sprintf("%d nodes, 1 replica", l.nodes)
	}
	if l.partitions > 0 {
		text += fmt.Sprintf(", %d partitions", l.partitions)
	}
	return text
}

const (
	spreadOrders       = 1_000_000
	spreadRounds       = 4
	spreadTransactions = 12_000 // in each round
	// placementDelay covers one measurement of the nodes' usage, and one request of the leader for it.
	placementDelay = 65 * time.Second
	defaultShards  = 64
)

const partitionShop = `
alter table orders rename to all_orders;
alter table events rename to all_events;
create table orders (like all_orders including defaults) partition by hash (id);
create table events (like all_events including all) partition by hash (id);
select format('create table %1$s_%2$s partition of %1$s for values with (modulus %3$s, remainder %2$s)', name, i, :partitions)
from unnest('{orders,events}'::text[]) name, generate_series(0, :partitions - 1) i \gexec
insert into orders select * from all_orders;
drop table all_orders, all_events;
alter table orders add primary key (id);
create index on orders (customer, changed);
vacuum analyze;
`

// spreadRun is a primary that a single node and a cluster follow at the same time.
type spreadRun struct {
	*bench
	layout
	dir     string
	primary *pgtest.Server
	all     []*served // the single node, then those of the cluster
	cluster nodetest.Cluster
	rounds  int64 // so far
}

// spread measures how the cost of one primary is shared among the nodes of a cluster.
func (b *bench) spread(ctx context.Context) error {
	if b.beside != "" {
		r := &spreadRun{bench: b, layout: layout{nodes: 1, replicas: 1}, dir: filepath.Join(b.work, "spread")}
		return r.run(ctx)
	}
	var runs []func(context.Context) error
	for i, l := range layouts {
		if b.onlyLayout == 0 || b.onlyLayout == i+1 {
			r := &spreadRun{bench: b, layout: l, dir: filepath.Join(b.work, "spread")}
			runs = append(runs, r.run)
		}
	}
	return steps(ctx, runs...)
}

func (r *spreadRun) run(ctx context.Context) (err error) {
	progress("spread: %s", r.layout)
	defer func() { err = errors.Join(err, os.RemoveAll(r.dir)) }()
	r.primary, err = pgtest.Start(ctx, pgtest.Config{
		Dir: filepath.Join(r.dir, "primary"), InitdbArgs: []string{"--data-checksums"},
		Settings: map[string]string{"shared_buffers": "512MB", "max_wal_size": "8GB", "max_wal_senders": "20", "max_replication_slots": "20"},
	})
	if err != nil {
		return err
	}
	defer func() {
		for _, n := range r.all {
			n.Kill9()
		}
		err = errors.Join(err, r.primary.Close())
	}()
	for _, step := range []func(context.Context) error{r.makeShop, r.startNodes, r.warmUp, r.measureCPU} {
		if err := step(ctx); err != nil {
			return fmt.Errorf("%s: %w", r.layout, err)
		}
	}
	return nil
}

func (r *spreadRun) orders() string { return strconv.Itoa(int(spreadOrders * r.share)) }

func (r *spreadRun) makeShop(ctx context.Context) error {
	script := r.shopLoad.schema
	if r.partitions > 0 {
		script += partitionShop
	}
	_, err := r.primary.Psql(ctx, "postgres", script, map[string]string{"orders": r.orders(), "partitions": strconv.Itoa(r.partitions)})
	return err
}

func (r *spreadRun) startNodes(ctx context.Context) error {
	for i := range r.nodes + 1 {
		name := fmt.Sprintf("node%02d", i)
		args := []string{"--node", name, "--store", "file://" + filepath.Join(r.dir, fmt.Sprint("objects", min(i, 1)))}
		binary := r.everpage
		switch i {
		case 0:
			binary = cmp.Or(r.beside, binary)
			args = append(args, "--cluster", "single")
		case 1:
			args = append(args, "--replicas", strconv.Itoa(r.replicas))
		default:
			args = append(args, "--join", r.all[1].Address())
		}
		n, err := r.serve(ctx, binary, filepath.Join(r.dir, name), nil, args...)
		if err != nil {
			return err
		}
		r.all = append(r.all, n)
	}
	for _, n := range r.all[1:] {
		r.cluster.Nodes = append(r.cluster.Nodes, n.Node)
	}
	for _, n := range r.all[:2] {
		if err := n.call(ctx, nil, "attach", r.primary.URI("postgres"), "--wait"); err != nil {
			return err
		}
	}
	return nil
}

// warmUp shows the cluster the load, and lets it place its shards.
func (r *spreadRun) warmUp(ctx context.Context) error {
	if err := r.runRounds(ctx, spreadRounds/2); err != nil {
		return err
	}
	return retry.Sleep(ctx, placementDelay)
}

func (r *spreadRun) runRounds(ctx context.Context, rounds int) error {
	script := filepath.Join(r.dir, "shop.pgbench")
	if err := os.WriteFile(script, []byte(r.shopLoad.load), 0o644); err != nil {
		return err
	}
	for range rounds {
		r.rounds++
		if _, err := r.primary.SQL(ctx, "postgres", "checkpoint"); err != nil {
			return err
		}
		_, err := r.primary.Pgbench(ctx, "-n", "-M", "prepared", "-c", strconv.Itoa(loadClients), "-f", script, "-D", "orders="+r.orders(),
			"-t", strconv.Itoa(int(spreadTransactions*r.share/loadClients)), "--random-seed", fmt.Sprint(r.seed+r.rounds))
		if err != nil {
			return err
		}
	}
	return nil
}

// drain waits until the nodes have uploaded everything. It returns the WAL position and the CPU seconds of each node.
func (r *spreadRun) drain(ctx context.Context) (wal float64, cpu []float64, err error) {
	at, err := quiet(ctx, r.primary)
	if err != nil {
		return 0, nil, err
	}
	if err := r.cluster.Settled(ctx, defaultShards*r.replicas); err != nil {
		return 0, nil, err
	}
	var pids []int
	for _, n := range r.all {
		pids = append(pids, n.Pid())
		if _, err := n.waitReadable(ctx, at); err != nil {
			return 0, nil, err
		}
	}
	for _, n := range r.all[:2] {
		if err := n.call(ctx, nil, "backup", "now"); err != nil {
			return 0, nil, err
		}
	}
	if err := r.awaitIdle(ctx); err != nil {
		return 0, nil, err
	}
	cpu, err = cpuSeconds(pids...)
	return float64(at), cpu, err
}

// awaitIdle waits for the nodes' compactions. It leaves out the leader, which Raft keeps from ever looking idle.
func (r *spreadRun) awaitIdle(ctx context.Context) error {
	members, err := r.all[1].Members(ctx)
	if err != nil {
		return err
	}
	var idle errgroup.Group
	for i, n := range r.all {
		if i == 0 || r.nodes == 1 || !members[i-1].Leader {
			idle.Go(func() error { return waitIdle(ctx, n.Pid(), 2*time.Second) })
		}
	}
	return idle.Wait()
}

func (r *spreadRun) measureCPU(ctx context.Context) error {
	start, before, err := r.drain(ctx)
	if err != nil {
		return err
	}
	began := time.Now()
	if err := r.profiledRounds(ctx); err != nil {
		return err
	}
	took := time.Since(began)
	end, cpu, err := r.drain(ctx)
	if err != nil {
		return err
	}
	var total, peak float64
	for i, n := range r.all {
		cpu[i] -= before[i]
		kib, err := procValue(fmt.Sprintf("/proc/%d/status", n.Pid()), "VmHWM:")
		if err != nil {
			return err
		}
		if i > 0 {
			total += cpu[i]
			peak = max(peak, kib/1024)
		}
	}
	progress("CPU seconds: %.1f\n%s", cpu, r.all[1].Run(ctx, "node", "list").Stdout)
	note := fmt.Sprintf("%d rounds of a checkpoint and %.0f transactions on %s orders wrote %.0f MB of WAL in %.0f s",
		spreadRounds, spreadTransactions*r.share, r.orders(), (end-start)/1e6, took.Seconds())
	r.addCPU("the busiest node", slices.Max(cpu[1:]), cpu[0], r.busiest, note)
	r.addCPU("the least busy node", slices.Min(cpu[1:]), cpu[0], r.idlest, "")
	r.addCPU("all nodes", total, cpu[0], r.total, "")
	r.report.add(r.layout.String()+": peak memory of a node", "≤ 512 MiB", peak <= 512, 0, "", of("peak", "MiB", peak))
	return nil
}

func (r *spreadRun) profiledRounds(ctx context.Context) error {
	for i, n := range r.all {
		defer n.profile(ctx, fmt.Sprintf("node%02d", i))()
	}
	return r.runRounds(ctx, spreadRounds)
}

func (r *spreadRun) addCPU(whose string, seconds, single, most float64, note string) {
	goal := ""
	if most > 0 {
		goal = fmt.Sprintf("≤ %g×", most)
	}
	r.report.add(r.layout.String()+": CPU time of "+whose, goal, seconds <= most*single, seconds/single, note,
		of("cluster", "s", seconds), of("a single node", "s", single))
}
