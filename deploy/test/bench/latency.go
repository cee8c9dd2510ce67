package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"everpage/cluster/link"
	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file has the part latency, its primaries, and the time until a commit is readable. commits.go has the comparison
// with a standby. A probe is a one-row insert whose commit is timed.

// probePause is the time between two probes.
const probePause = 2 * time.Millisecond

// latency measures what a commit costs, and how soon it is acknowledged and readable.
func (b *bench) latency(ctx context.Context) (err error) {
	dir := filepath.Join(b.work, "latency")
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	return steps(ctx,
		func(ctx context.Context) error { return b.compareCommits(ctx, dir) },
		func(ctx context.Context) error { return b.readCommits(ctx, dir) })
}

// probedPrimary has pgbench's tables and one for probes. Its commits wait for its own disk, and for no follower unless they
// ask to.
type probedPrimary struct {
	*pgtest.Server
	conn  *pgx.Conn
	table pg.RelFork // of the probes
}

func startProbedPrimary(ctx context.Context, dir string) (*probedPrimary, error) {
	settings := map[string]string{"fsync": "on", "synchronous_commit": "local", "shared_buffers": "128MB", "autovacuum": "off"}
	server, err := pgtest.Start(ctx, pgtest.Config{Dir: dir, Settings: settings})
	if err != nil {
		return nil, err
	}
	p := &probedPrimary{Server: server}
	if err := p.prepare(ctx); err != nil {
		return nil, errors.Join(err, server.Close())
	}
	return p, nil
}

func (p *probedPrimary) prepare(ctx context.Context) error {
	if _, err := p.Pgbench(ctx, "-i", "-q", "-s", "4"); err != nil {
		return err
	}
	rows, err := p.SQL(ctx, "postgres", "create table probe (i int)", "select pg_relation_filepath('probe')")
	if err != nil {
		return err
	}
	if p.table.RelFileLocator, err = pg.ParseRel(rows[0][0]); err != nil {
		return err
	}
	p.conn, err = p.Conn(ctx, "postgres")
	return err
}

func (p *probedPrimary) close(ctx context.Context) error {
	return errors.Join(p.conn.Close(ctx), p.Close())
}

// underLoad calls fn beside a steady load.
func (p *probedPrimary) underLoad(ctx context.Context, fn func() error) error {
	load := ledger.NewClients(ctx)
	defer load.Stop()
	load.Pgbench(p.Server, "-R", steadyRate)
	const running = "select exists (select from pg_stat_activity where application_name = 'pgbench' and query like 'END%')"
	if err := p.WaitTrue(ctx, running); err != nil {
		return err
	}
	return fn()
}

// sample repeats a measurement with pauses, and returns the milliseconds of each.
func sample(ctx context.Context, times int, pause time.Duration, measure func() error) (series, error) {
	var all series
	for range times {
		if err := retry.Sleep(ctx, pause); err != nil {
			return nil, err
		}
		began := time.Now()
		if err := measure(); err != nil {
			return nil, err
		}
		all = append(all, time.Since(began).Seconds()*1000)
	}
	return all, nil
}

// latencyRun is a primary, an asynchronous node with a slot, and a node that this one feeds.
type latencyRun struct {
	*bench
	*probedPrimary
	cluster *nodetest.Cluster
}

func (b *bench) readCommits(ctx context.Context, dir string) (err error) {
	if !b.wants("readable") {
		return nil
	}
	primary, err := startProbedPrimary(ctx, filepath.Join(dir, "primary"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, primary.close(ctx)) }()
	cluster, err := nodetest.StartCluster(ctx, 2, nodetest.Config{Binary: b.everpage, Data: dir, Args: []string{"--direct", "1"}}, nil)
	if err != nil {
		return err
	}
	defer cluster.Close()
	if err := command(ctx, b.everpage, nil, "attach", primary.URI("postgres"), "--wait", "--server", cluster.Nodes[0].Address()); err != nil {
		return err
	}
	if err := cluster.Settled(ctx, 2*defaultShards); err != nil {
		return err
	}
	if err := awaitFirstLook(ctx, primary.Server); err != nil {
		return err
	}
	r := &latencyRun{bench: b, probedPrimary: primary, cluster: cluster}
	return primary.underLoad(ctx, func() error { return r.readable(ctx) })
}

func (r *latencyRun) readable(ctx context.Context) error {
	for _, c := range []struct {
		where       string
		node, times int
		pause       time.Duration
	}{
		{"a node with a slot", 0, 200, probePause},
		{"a node with a slot, after 3 s without such reads", 0, 1, 3 * time.Second},
		{"a node without one", 1, 200, probePause},
		{"a node without one, after 3 s without such reads", 1, 1, 3 * time.Second},
	} {
		// The routing client might ask the other node.
		conn, err := grpc.NewClient("passthrough:///"+r.cluster.Nodes[c.node].Address(),
			grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer((&link.Dialer{}).Dial))
		if err != nil {
			return err
		}
		defer conn.Close()
		read := func() error { return r.commitAndRead(ctx, pb.NewPageServiceClient(conn)) }
		if err := read(); err != nil {
			return err
		}
		var times series
		for range r.runs {
			all, err := sample(ctx, c.times, c.pause, read)
			if err != nil {
				return err
			}
			times = append(times, all.quantile(0.5))
		}
		r.report.add("a local commit, and a read of it on "+c.where, "", true, "", of("both", "ms", times...))
	}
	return nil
}

func (r *latencyRun) commitAndRead(ctx context.Context, node pb.PageServiceClient) error {
	var at uint64 // the commit's record ends after this
	if err := r.conn.QueryRow(ctx, "insert into probe values (1) returning (pg_current_wal_insert_lsn() - '0/0')::bigint").Scan(&at); err != nil {
		return err
	}
	_, err := node.GetRelSize(ctx, &pb.GetRelSizeRequest{At: &pb.Position{Lsn: at + 1}, Rel: pageapi.RelToWire(r.table), TimeoutMs: 10_000})
	return err
}
