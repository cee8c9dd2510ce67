package main

import (
	"context"
	"errors"
	"fmt"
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

// latencyRun is a primary under a steady load, a node with a slot, and a node that this one feeds.
type latencyRun struct {
	*bench
	conn    *pgx.Conn
	table   pg.RelFork
	cluster *nodetest.Cluster
}

// latency measures how soon a commit is acknowledged and readable.
func (b *bench) latency(ctx context.Context) (err error) {
	dir := filepath.Join(b.work, "latency")
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	settings := map[string]string{"fsync": "on", "synchronous_commit": "local", "synchronous_standby_names": "node1"}
	primary, err := pgtest.Start(ctx, pgtest.Config{Dir: filepath.Join(dir, "primary"), Settings: settings})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, primary.Close()) }()
	if _, err := primary.Pgbench(ctx, "-i", "-q", "-s", "4"); err != nil {
		return err
	}
	rows, err := primary.SQL(ctx, "postgres", "create table probe (i int)", "select pg_relation_filepath('probe')")
	if err != nil {
		return err
	}
	r := &latencyRun{bench: b}
	if r.table.RelFileLocator, err = pg.ParseRel(rows[0][0]); err != nil {
		return err
	}
	if r.cluster, err = nodetest.StartCluster(ctx, 2, nodetest.Config{Binary: b.everpage, Data: dir, Args: []string{"--direct", "1"}}, nil); err != nil {
		return err
	}
	defer r.cluster.Close()
	if err := command(ctx, b.everpage, nil, "attach", primary.URI("postgres"), "--wait", "--server", r.cluster.Nodes[0].Address()); err != nil {
		return err
	}
	if r.conn, err = primary.Conn(ctx, "postgres"); err != nil {
		return err
	}
	defer r.conn.Close(ctx)
	load := ledger.NewClients(ctx)
	defer load.Stop()
	load.Pgbench(primary, "-R", steadyRate)
	return steps(ctx, func(ctx context.Context) error { return r.cluster.Settled(ctx, 2*defaultShards) }, r.acknowledged, r.readable)
}

// sample repeats a measurement with pauses, and returns the median in milliseconds.
func sample(ctx context.Context, times int, pause time.Duration, measure func() error) (float64, error) {
	var all []float64
	for range times {
		if err := retry.Sleep(ctx, pause); err != nil {
			return 0, err
		}
		began := time.Now()
		if err := measure(); err != nil {
			return 0, err
		}
		all = append(all, time.Since(began).Seconds()*1000)
	}
	return of("", "", all...).Median, nil
}

func (r *latencyRun) commit(ctx context.Context, level string) error {
	_, err := r.conn.Exec(ctx, "set local synchronous_commit = "+level+"; insert into probe values (1)")
	return err
}

func (r *latencyRun) acknowledged(ctx context.Context) error {
	times := map[string]*series{"on": {}, "local": {}}
	for range r.runs {
		for level, s := range times {
			if err := s.add(sample(ctx, 200, 2*time.Millisecond, func() error { return r.commit(ctx, level) })); err != nil {
				return err
			}
		}
	}
	ours, peer := of("synchronous", "ms", *times["on"]...), of("a local commit", "ms", *times["local"]...)
	r.report.add("a commit that waits for a node", "", true, ours.Median/peer.Median,
		fmt.Sprintf("beside %s transactions of pgbench a second. Of two nodes, one has a slot", steadyRate), ours, peer)
	return nil
}

func (r *latencyRun) readable(ctx context.Context) error {
	for _, c := range []struct {
		where       string
		node, times int
		pause       time.Duration
	}{
		{"a node with a slot", 0, 200, 2 * time.Millisecond},
		{"a node without one", 1, 200, 2 * time.Millisecond},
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
			if err := times.add(sample(ctx, c.times, c.pause, read)); err != nil {
				return err
			}
		}
		r.report.add("a local commit, and a read of it on "+c.where, "", true, 0, "", of("both", "ms", times...))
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
