package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/deploy/test/pgtest"
	"everpage/wal/disk"
	"everpage/wal/retry"
)

const firstQuery = "select orders::text from orders where id = key(1)"

// firstAnswer compares new replicas from a mount and from pg_basebackup.
func (r *mountRun) firstAnswer(ctx context.Context) error {
	want, err := r.primary.Value(ctx, "postgres", firstQuery)
	if err != nil {
		return err
	}
	var mounted series
	for range r.coldRuns() {
		err := r.withEmptyServer(ctx, r.config("replica"), func(s *pgtest.Server) error {
			if err := uncache(r.node.Data()); err != nil {
				return err
			}
			if _, err := r.primary.SQL(ctx, "postgres", "checkpoint"); err != nil {
				return err
			}
			began := time.Now()
			if err := r.startMounted(ctx, s, "--standby", "--primary", r.primary.ConnString("postgres")); err != nil {
				return err
			}
			return mounted.add(secondsToAnswer(ctx, began, s, firstQuery, want))
		})
		if err != nil {
			return err
		}
	}
	settle()
	began := time.Now()
	stock, err := r.primary.Standby(ctx, "stock", r.config("stock"))
	if err != nil {
		return err
	}
	copied, err := secondsToAnswer(ctx, began, stock, firstQuery, want)
	if err := errors.Join(err, r.lose(ctx, stock), stock.Close()); err != nil {
		return err
	}
	ours := of("mount", "s", mounted...)
	r.report.compare("first answer of a new replica: "+r.size, "≤ 3 s", ours.Median <= 3,
		"from `restore --standby --mount`, right after a checkpoint of an idle primary, to a row by key. The node's files are not in the page cache. "+
			"All rows use the shop with data checksums, the default settings of PostgreSQL and of one node, "+
			"and a directory as the object store", ours, of("pg_basebackup", "s", copied))
	return nil
}

// replica measures a small replica. It has a node of its own, because the bulk loads of the part mounts leave compactions
// behind, which would compete with it for the cores.
func (b *bench) replica(ctx context.Context) error {
	return b.withMountRun(ctx, b.mount.orders, func(r *mountRun) error { return r.smallReplica(ctx) })
}

// With the default max_wal_size, the smallest limit would exceed the database, and no page would be evicted.
const smallMaxWAL, smallDisk = "128MB", "576MB"

// smallReplica compares a replica that evicts pages with a stock standby. Both follow the same load at the same time.
func (r *mountRun) smallReplica(ctx context.Context) (err error) {
	if err := r.reconfigure(ctx, "set max_wal_size = '"+smallMaxWAL+"'", "reset wal_keep_size"); err != nil {
		return err
	}
	if _, err := r.primary.SQL(ctx, "postgres", "select pg_create_physical_replication_slot(name, true) from unnest('{small,stock}'::name[]) name"); err != nil {
		return err
	}
	stock, err := r.primary.Standby(ctx, "stock", r.config("stock", "-c", "primary_slot_name=stock"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stock.Close()) }()
	if err := r.rest(ctx); err != nil {
		return err
	}
	return r.withEmptyServer(ctx, r.config("small", "-c", "primary_slot_name=small"), func(small *pgtest.Server) error {
		err := r.startMounted(ctx, small, "--standby", "--disk", smallDisk, "--primary", r.primary.ConnString("postgres")+" application_name=small")
		if err != nil {
			return err
		}
		if _, err := r.runLoad(ctx, r.mount.duration/2, "-R", steadyRate); err != nil { // fills its disk
			return err
		}
		return r.compareReplicas(ctx, small, stock)
	})
}

func (r *mountRun) compareReplicas(ctx context.Context, small, stock *pgtest.Server) error {
	mount, err := r.mountProcess()
	if err != nil {
		return err
	}
	before, err := cpuSeconds(small.Pid(), mount, stock.Pid())
	if err != nil {
		return err
	}
	var peak int64
	stopSampling := repeat(func() {
		peak = max(peak, disk.Used(overlayOf(small)))
		time.Sleep(time.Second)
	})
	duration := 5 * r.mount.duration
	steady, err := r.followLoad(ctx, duration, steadyRate)
	stopSampling()
	if err != nil {
		return err
	}
	after, err := cpuSeconds(small.Pid(), mount, stock.Pid())
	if err != nil {
		return err
	}
	r.report.compare("lag of a small replica at p99: "+r.size, "≤ 1 s at "+steadyRate+" tps", steady.keptUp() && steady.reached(),
		fmt.Sprintf("`--disk %s` with `max_wal_size = %s`, over %.0f s after a warm-up of a tenth of that. The time from the primary's flush until it "+
			"learns of the replay, sampled every %s. The shop, the settings and the store are those of the previous section", smallDisk, smallMaxWAL, duration.Seconds(), lagEvery),
		of("small replica", "ms", steady.small.p99()), of("stock standby", "ms", steady.stock.p99()),
		of("load", "tps", steady.transactions), of("changed pages", "/s", steady.pages), of("peak disk", "MiB", float64(peak>>20)))
	serverCPU, mountCPU, stockCPU := after[0]-before[0], after[1]-before[1], after[2]-before[2]
	ours := serverCPU + mountCPU
	r.report.compare("CPU time of a small replica with its mount: "+r.size, "≤ 2×", ours <= 2*stockCPU,
		"over the same period. The node's work for the mount is not included", of("replica", "s", ours), of("stock standby", "s", stockCPU), of("the mount alone", "s", mountCPU))
	if err := r.varyLoad(ctx, steady); err != nil {
		return err
	}
	if err := r.checkReplica(ctx, small); err != nil {
		return err
	}
	return r.addMemory("small replica")
}

// varyLoad finds the rate up to which the small replica keeps up, which may be above or below the steady one.
func (r *mountRun) varyLoad(ctx context.Context, steady followedLoad) error {
	rates := []string{"750", "1000", "1500"}
	if !steady.keptUp() {
		rates = []string{"400", "300", "200"}
	}
	load := steady
	for _, rate := range rates {
		if load.keptUp() && !load.reached() { // the primary is the limit
			break
		}
		var err error
		load, err = r.followLoad(ctx, r.mount.duration, rate)
		if err != nil {
			return err
		}
		r.report.add(fmt.Sprintf("that lag under another load: %s tps offered", rate), "", true,
			fmt.Sprintf("%.0f s at each rate, until the lag crosses 1 s. Changed pages are the primary's `pg_stat_wal.wal_fpi`", r.mount.duration.Seconds()),
			of("small replica", "ms", load.small.p99()), of("stock standby", "ms", load.stock.p99()),
			of("load", "tps", load.transactions), of("changed pages", "/s", load.pages))
		if load.keptUp() != steady.keptUp() {
			break
		}
	}
	return nil
}

// followedLoad is a load with its rates per second, and how the replicas have followed it.
type followedLoad struct {
	offered, transactions, pages float64
	small, stock                 lags
}

func (l followedLoad) keptUp() bool { return l.small.p99() <= 1000 }

// reached reports whether the primary ran about as many transactions as it was offered.
func (l followedLoad) reached() bool { return l.transactions >= 0.95*l.offered }

func (r *mountRun) followLoad(ctx context.Context, d time.Duration, rate string) (load followedLoad, err error) {
	load.offered, err = strconv.ParseFloat(rate, 64)
	if err != nil {
		return load, err
	}
	before, err := r.primary.Value(ctx, "postgres", "select wal_fpi from pg_stat_wal")
	if err != nil {
		return load, err
	}
	var g errgroup.Group
	g.Go(func() (err error) {
		load.transactions, err = r.runLoad(ctx, d, "-R", rate)
		return err
	})
	load.small, load.stock, err = r.watchLag(ctx, d)
	if err := errors.Join(err, g.Wait()); err != nil {
		return load, err
	}
	load.pages, err = sqlNumber(ctx, r.primary, fmt.Sprintf("select (wal_fpi - %s) / %f from pg_stat_wal", before, d.Seconds()))
	return load, err
}

// checkReplica compares a scan of the orders with the primary's.
func (r *mountRun) checkReplica(ctx context.Context, replica *pgtest.Server) error {
	want, err := r.primary.Value(ctx, "postgres", r.shopLoad.scanQuery())
	if err != nil {
		return err
	}
	at, err := r.primary.CurrentLSN(ctx)
	if err != nil {
		return err
	}
	// A replica that is behind at its limit delays logins.
	replayed := fmt.Sprintf("select exists (select from pg_stat_replication where application_name = 'small' and replay_lsn >= '%s')", at)
	if err := r.primary.WaitTrue(ctx, replayed); err != nil {
		return err
	}
	_, err = secondsToAnswer(ctx, time.Now(), replica, r.shopLoad.scanQuery(), want)
	return err
}

// cpuSeconds returns the CPU time of each process with its descendants.
func cpuSeconds(pids ...int) (seconds []float64, err error) {
	for _, pid := range pids {
		u, err := usageOf(pid)
		if err != nil {
			return nil, err
		}
		seconds = append(seconds, u.cpu)
	}
	return seconds, nil
}

const lagEvery = 5 * time.Millisecond

// flushed is the end of the primary's WAL at a time.
type flushed struct {
	lsn  int64
	time time.Time
}

// lags has the milliseconds after which a replica had replayed each of a list of positions.
type lags []float64

// replayed records that the replica has now reached an LSN.
func (l *lags) replayed(positions []flushed, lsn int64, now time.Time) {
	for _, p := range positions[len(*l):] {
		if p.lsn > lsn {
			return
		}
		*l = append(*l, now.Sub(p.time).Seconds()*1000)
	}
}

func (l lags) p99() float64 { return slices.Sorted(slices.Values(l))[len(l)*99/100] }

// watchLag samples the primary's position for the duration of a load, and returns when both replicas have replayed the
// last one. It asks only the primary, because queries would add to the replicas' CPU time.
func (r *mountRun) watchLag(ctx context.Context, d time.Duration) (small, stock lags, err error) {
	const query = `select (pg_current_wal_flush_lsn() - '0/0')::bigint,
		coalesce(max(replay_lsn - '0/0') filter (where application_name = 'small'), 0)::bigint,
		coalesce(max(replay_lsn - '0/0') filter (where application_name = 'stock'), 0)::bigint from pg_stat_replication`
	conn, err := r.primary.Conn(ctx, "postgres")
	if err != nil {
		return nil, nil, err
	}
	defer conn.Close(ctx)
	var positions []flushed
	for end := time.Now().Add(d); time.Now().Before(end) || min(len(small), len(stock)) < len(positions); {
		var primaryAt, smallAt, stockAt int64
		if err := conn.QueryRow(ctx, query).Scan(&primaryAt, &smallAt, &stockAt); err != nil {
			return nil, nil, err
		}
		now := time.Now()
		if now.Before(end) || len(positions) == 0 {
			positions = append(positions, flushed{primaryAt, now})
		}
		small.replayed(positions, smallAt, now)
		stock.replayed(positions, stockAt, now)
		if err := retry.Sleep(ctx, lagEvery); err != nil {
			return nil, nil, err
		}
	}
	return small, stock, nil
}
