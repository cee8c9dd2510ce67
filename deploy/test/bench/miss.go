package main

// This file has the part "miss", which measures the CPU time of a page that a mount has to fetch alone. A node
// follows the shop, and each repetition reads from a new small replica.
//
// A database of this size would soon arrive in bulk. So the mount's cache is first filled with other pages, which ends
// its fetching of ranges, and no two pages that are read are neighbors, so that the kernel does not read ahead.

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

const (
	missOrders       = 500_000
	missTransactions = 10_000 // of the shop's load, which give some pages a history
	missMaxWAL       = "32MB"
	missDisk         = "192MB"
	// missStride is the distance between the blocks that are read.
	missStride = 4
	// missTolerance is the share by which the number of fetched pages may differ from that of the reads.
	missTolerance = 0.1

	// createFiller makes a table of one row in each page, which is larger than missDisk.
	createFiller = "create table filler with (fillfactor = 10) as select repeat('x', 500) from generate_series(1, 25000)"
)

// missRun is a shop with its node, the rows that are read from it, and the results in microseconds for a page.
type missRun struct {
	*followedShop
	mounts *mountRun
	rows   []missRow
	end    pg.LSN

	serverCPU, mountCPU, nodeCPU, allCPU, latency series
}

// missRow is an order's key, and the answer that the primary gives for it.
type missRow struct{ ID, Note string }

func (b *bench) miss(ctx context.Context) (err error) {
	r := &missRun{followedShop: b.newFollowedShop("miss", missOrders)}
	defer func() { err = errors.Join(err, r.close()) }()
	if err := r.startPrimary(ctx); err != nil {
		return err
	}
	if err := r.startNode(ctx); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.mounts.clones.Close()) }()
	if err := r.writeHistory(ctx); err != nil {
		return err
	}
	if err := r.chooseRows(ctx); err != nil {
		return err
	}
	for range b.runs {
		if err := r.readOnNewReplica(ctx); err != nil {
			return err
		}
	}
	r.addResults()
	return nil
}

func (r *missRun) startPrimary(ctx context.Context) error {
	progress("miss: making %s orders", r.orders())
	if err := r.start(ctx); err != nil {
		return err
	}
	_, err := r.primary.SQL(ctx, "postgres", createFiller, "vacuum filler")
	return err
}

// startNode attaches a node. The caller must close the clones of r.mounts.
func (r *missRun) startNode(ctx context.Context) error {
	const name = "node"
	c, err := r.follow(ctx, name, 1)
	if err != nil {
		return err
	}
	clones, err := nodetest.StartClones(c.nodes[0].Node)
	if err != nil {
		return err
	}
	r.mounts = &mountRun{bench: r.bench, dir: filepath.Join(r.dir, name), node: c.nodes[0], clones: clones}
	return nil
}

// writeHistory changes orders, and leaves the replicas nothing to replay. They inherit the primary's settings.
func (r *missRun) writeHistory(ctx context.Context) (err error) {
	if err := r.runRound(ctx, missTransactions); err != nil {
		return err
	}
	_, err = r.primary.SQL(ctx, "postgres", "vacuum (index_cleanup on) orders", "alter system set min_wal_size = '"+missMaxWAL+"'",
		"alter system set max_wal_size = '"+missMaxWAL+"'", "alter system set wal_keep_size = 0")
	if err != nil {
		return err
	}
	if r.end, err = quiet(ctx, r.primary); err != nil {
		return err
	}
	return r.drain(ctx)
}

// chooseRows picks one row of every few pages, in a random order.
func (r *missRun) chooseRows(ctx context.Context) error {
	conn, err := r.primary.Conn(ctx, "postgres")
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	found, err := conn.Query(ctx, `select distinct on (block) id::text, note
		from (select (ctid::text::point)[0]::int as block, id, note from orders) o where block % $1 = 1 order by block`, missStride)
	if err != nil {
		return err
	}
	if r.rows, err = pgx.CollectRows(found, pgx.RowToStructByPos[missRow]); err != nil {
		return err
	}
	random := rand.New(rand.NewPCG(uint64(r.seed), 0))
	random.Shuffle(len(r.rows), func(i, j int) { r.rows[i], r.rows[j] = r.rows[j], r.rows[i] })
	return nil
}

// readOnNewReplica reads the rows on a new replica, after a restart of the node has emptied its caches.
func (r *missRun) readOnNewReplica(ctx context.Context) error {
	if err := r.mounts.node.stop(); err != nil {
		return err
	}
	if err := r.mounts.node.StartAgain(ctx); err != nil {
		return err
	}
	if _, err := r.mounts.node.waitReadable(ctx, r.end); err != nil {
		return err
	}
	return r.mounts.withEmptyServer(ctx, r.mounts.config("replica"), func(s *pgtest.Server) error {
		if err := r.mounts.startMounted(ctx, s, "--standby", "--disk", missDisk, "--primary", r.primary.ConnString("postgres")); err != nil {
			return err
		}
		conn, err := s.Conn(ctx, "postgres")
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		if err := r.prepareCaches(ctx, conn); err != nil {
			return err
		}
		defer r.mounts.node.profile(ctx, "miss")()
		return r.measureReads(ctx, s, conn)
	})
}

// prepareCaches reads the primary key into the server's buffers, fills the mount's cache, and removes the node's files
// from the page cache.
func (r *missRun) prepareCaches(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, `set max_parallel_workers_per_gather = 0; set jit = off; set enable_seqscan = off;
		select count(id) from (select id from orders order by id) o; select count(*) from filler`)
	if err != nil {
		return err
	}
	if err := waitIdle(ctx, r.mounts.node.Pid(), time.Second/2); err != nil {
		return err
	}
	return uncache(r.mounts.node.Data())
}

func (r *missRun) measureReads(ctx context.Context, s *pgtest.Server, conn *pgx.Conn) error {
	mount, err := r.mounts.mountProcess()
	if err != nil {
		return err
	}
	processes := []int{s.Pid(), mount, r.mounts.node.Pid()}
	var before, after []float64
	var took time.Duration
	fetched, err := r.mounts.node.increase(ctx, func(ctx context.Context) (err error) {
		if before, err = cpuSeconds(processes...); err != nil {
			return err
		}
		if took, err = readRows(ctx, conn, r.rows); err != nil {
			return err
		}
		after, err = cpuSeconds(processes...)
		return err
	}, memoryReadsMetric, diskReadsMetric)
	if err != nil {
		return err
	}
	pages := fetched[memoryReadsMetric] + fetched[diskReadsMetric]
	if perRead := pages / float64(len(r.rows)); perRead < 1-missTolerance || perRead > 1+missTolerance {
		return fmt.Errorf("%d reads fetched %.0f pages instead of one each", len(r.rows), pages)
	}
	var micros series
	for i := range processes {
		micros = append(micros, (after[i]-before[i])*1e6/pages)
	}
	r.serverCPU = append(r.serverCPU, micros[0])
	r.mountCPU = append(r.mountCPU, micros[1])
	r.nodeCPU = append(r.nodeCPU, micros[2])
	r.allCPU = append(r.allCPU, micros.sum())
	r.latency = append(r.latency, took.Seconds()*1e6/pages)
	progress("miss: %.0f µs, in server, mount and node %.0f; %d reads fetched %.0f pages", micros.sum(), micros, len(r.rows), pages)
	return nil
}

// readRows reads rows by key, checks them, and returns how long that took.
func readRows(ctx context.Context, conn *pgx.Conn, rows []missRow) (time.Duration, error) {
	began := time.Now()
	for _, want := range rows {
		var note string
		if err := conn.QueryRow(ctx, "select note from orders where id = $1", want.ID).Scan(&note); err != nil {
			return 0, fmt.Errorf("order %s: %w", want.ID, err)
		}
		if note != want.Note {
			return 0, fmt.Errorf("WRONG ANSWER: order %s differs from the primary's", want.ID)
		}
	}
	return time.Since(began), nil
}

func (r *missRun) addResults() {
	note := fmt.Sprintf("one client reads %d of the shop's orders by key on a small replica whose cache is full. Each read misses one page, "+
		"which the node reads from its disk and sends over the local socket. The time is that of whole processes, and includes the query", len(r.rows))
	r.report.add("CPU time of a missed page", "", true, note, of("all", "µs", r.allCPU...),
		of("PostgreSQL", "µs", r.serverCPU...), of("the mount", "µs", r.mountCPU...), of("the node", "µs", r.nodeCPU...))
	r.report.add("mean latency of such a read", "", true, "", of("latency", "µs", r.latency...))
}
