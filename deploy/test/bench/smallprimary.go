package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
)

const (
	primaryDisk   = 1 << 30
	primaryMemory = 1 << 30
	primaryMaxWAL = "192MB"
	largeMaxWAL   = "8GB"
	// hotOrders have about 200 MB of pages, since each lies on leaves of its own in the two indexes.
	hotOrders = 10_000
	// exportedOrders are in the file that the bulk load repeats.
	exportedOrders = 200_000
)

// smallPrimaryRun compares a plain primary with its successors, which have a disk limit. All have the same port and socket, so
// that mountRun.primary is a client of each.
type smallPrimaryRun struct {
	*mountRun
	memory memoryCap
	copy   *primarytest.Copy // nil until the hand-over

	plain, managed primaryResults
	// These are of the hot load alone.
	largeWAL, durable, withoutImages loadResult
}

// primaryResults are the measurements of one primary.
type primaryResults struct{ hot, uniform, bulk loadResult }

type loadResult struct {
	rate     float64 // transactions or megabytes per second
	p99      float64 // ms
	uploaded float64 // bytes for each transaction
	footprint
}

func (b *bench) smallPrimary(ctx context.Context) (err error) {
	memory, err := newMemoryCap(primaryMemory)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, memory.remove()) }()
	return b.withShopPrimary(ctx, max(b.mount.largeOrders, b.mount.orders), func(r *mountRun) error {
		run := &smallPrimaryRun{mountRun: r, memory: memory}
		return run.compare(ctx)
	})
}

func (r *smallPrimaryRun) compare(ctx context.Context) error {
	if err := r.prepareTakeOver(ctx, primaryMaxWAL); err != nil {
		return err
	}
	for _, measure := range []func(context.Context) error{r.measurePlain, r.measureDurable, r.handOver, r.measureManaged} {
		if err := measure(ctx); err != nil {
			return err
		}
	}
	r.addResults()
	return nil
}

func (r *smallPrimaryRun) measurePlain(ctx context.Context) error {
	if err := r.restartPlain(ctx, largeMaxWAL); err != nil {
		return err
	}
	if err := r.measure(ctx, "plain, large WAL", &r.largeWAL, r.runHot); err != nil {
		return err
	}
	if err := r.restartPlain(ctx, primaryMaxWAL); err != nil {
		return err
	}
	if err := r.measure(ctx, "plain", &r.plain.hot, r.runHot); err != nil {
		return err
	}
	return r.measureLargeLoads(ctx, "plain", &r.plain)
}

// restartPlain also empties the caches.
func (r *smallPrimaryRun) restartPlain(ctx context.Context, maxWAL string) error {
	if err := r.reconfigure(ctx, "set max_wal_size = '"+maxWAL+"'"); err != nil {
		return err
	}
	settle()
	if err := uncache(r.primary.DataDir()); err != nil {
		return err
	}
	return r.memory.add(r.primary.Pid())
}

// measureDurable replaces the primary by one that "restore" has mounted.
func (r *smallPrimaryRun) measureDurable(ctx context.Context) error {
	if err := r.rest(ctx); err != nil {
		return err
	}
	if err := r.lose(ctx, r.primary); err != nil {
		return err
	}
	if err := r.takeOver(ctx, primaryDisk); err != nil {
		return err
	}
	mount, err := r.mountProcess()
	if err != nil {
		return err
	}
	if err := errors.Join(r.memory.add(mount), r.memory.add(r.primary.Pid())); err != nil {
		return err
	}
	return r.measure(ctx, "durable", &r.durable, r.runHot)
}

// handOver replaces the primary by that of "everpage primary".
func (r *smallPrimaryRun) handOver(ctx context.Context) error {
	bin, err := pgtest.Fetch(ctx, int(pgtest.DefaultMajor))
	if err != nil {
		return err
	}
	if err := r.rest(ctx); err != nil {
		return err
	}
	if err := r.node.call(ctx, nil, "history", "hand-over"); err != nil {
		return err
	}
	if err := r.primary.Stop(ctx, pgtest.Fast); err != nil {
		return err
	}
	r.copy, err = primarytest.New(primarytest.Config{
		Binary: r.everpage, Dir: filepath.Join(r.dir, "copy"), Address: fmt.Sprint("127.0.0.1:", r.primary.Port()),
		Args: []string{"--server", r.node.Address(), "--disk", fmt.Sprint(primaryDisk>>20, "MB"), "--pg-bin", bin}, Options: []string{"-k", r.primary.SocketDir()},
	})
	if err != nil {
		return err
	}
	r.closers = append(r.closers, r.copy.KillMachine)
	if err := r.copy.Start(); err != nil {
		return err
	}
	if err := r.memory.add(r.copy.Pid()); err != nil {
		return err
	}
	if err := commitSoon(ctx, r.primary.URI("postgres"), firstUpdate); err != nil {
		return fmt.Errorf("%w; the copy says:\n%s", err, r.copy.Log())
	}
	return r.lose(ctx, r.primary)
}

func (r *smallPrimaryRun) measureManaged(ctx context.Context) error {
	if err := r.measure(ctx, "managed", &r.managed.hot, r.runHot); err != nil {
		return err
	}
	if err := r.moveWithImages(ctx, "off"); err != nil {
		return err
	}
	if err := r.measure(ctx, "managed, without images", &r.withoutImages, r.runHot); err != nil {
		return err
	}
	if _, err := r.primary.SQL(ctx, "postgres", "alter system set full_page_writes = on", "select pg_reload_conf()"); err != nil {
		return err
	}
	return r.measureLargeLoads(ctx, "managed", &r.managed)
}

// moveWithImages sets full_page_writes, and empties the caches by a move to a new directory.
func (r *smallPrimaryRun) moveWithImages(ctx context.Context, setting string) error {
	if _, err := r.primary.SQL(ctx, "postgres", "alter system set full_page_writes = "+setting); err != nil {
		return err
	}
	if err := r.node.call(ctx, nil, "history", "fail-over"); err != nil {
		return err
	}
	if err := commitSoon(ctx, r.primary.URI("postgres"), firstUpdate); err != nil {
		return err
	}
	_, err := secondsToAnswer(ctx, time.Now(), r.primary, "show full_page_writes", setting)
	return err
}

// prepareTakeOver exports orders for bulk loads, and attaches the primary.
func (r *mountRun) prepareTakeOver(ctx context.Context, maxWAL string) error {
	if err := r.primary.MakeDir(filepath.Dir(r.exportFile())); err != nil {
		return err
	}
	if _, err := r.primary.SQL(ctx, "postgres", fmt.Sprintf("copy (table orders limit %d) to '%s'", exportedOrders, r.exportFile())); err != nil {
		return err
	}
	if err := r.reconfigure(ctx, "reset all", "set max_wal_size = '"+maxWAL+"'", "set synchronous_standby_names = 'node1'"); err != nil {
		return err
	}
	progress("primary: backing up %s", r.size)
	if err := r.node.call(ctx, nil, "attach", r.primary.URI("postgres"), "--wait"); err != nil {
		return err
	}
	if err := r.node.call(ctx, nil, "backup", "now"); err != nil {
		return err
	}
	return uncache(r.primary.DataDir()) // a memory cap would not count these pages
}

// takeOver starts a small successor of the lost primary.
func (r *mountRun) takeOver(ctx context.Context, limit int64) error {
	return r.startMounted(ctx, r.primary, "--in-place", "--take-over", "--disk", fmt.Sprint(limit>>20, "MB"))
}

func (r *smallPrimaryRun) loadDuration() time.Duration { return 2 * r.mount.duration }

func (r *smallPrimaryRun) measureLargeLoads(ctx context.Context, name string, into *primaryResults) error {
	if err := r.measure(ctx, name+", uniform", &into.uniform, r.runUniform); err != nil {
		return err
	}
	return r.measure(ctx, name+", bulk", &into.bulk, r.runBulkLoad)
}

// measure runs a load on a primary that is at rest.
func (r *smallPrimaryRun) measure(ctx context.Context, name string, into *loadResult, load func(context.Context, *loadResult) error) error {
	if err := r.rest(ctx); err != nil {
		return err
	}
	progress("primary: %s begins", name)
	stopSampling := repeat(func() { into.sample(r.copy) })
	err := load(ctx, into)
	stopSampling()
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	progress("primary: %+v", *into)
	return nil
}

// runHot also counts the uploads, including those of a backup afterwards.
func (r *smallPrimaryRun) runHot(ctx context.Context, into *loadResult) error {
	if err := r.node.call(ctx, nil, "backup", "now"); err != nil {
		return err
	}
	began := time.Now()
	if err := r.runTransactions(ctx, hotOrders, into); err != nil {
		return err
	}
	if err := r.node.call(ctx, nil, "backup", "now"); err != nil {
		return err
	}
	uploaded, err := bytesWrittenSince(filepath.Join(r.dir, "bucket"), began)
	into.uploaded = uploaded / (into.rate * r.loadDuration().Seconds())
	return err
}

func bytesWrittenSince(dir string, since time.Time) (bytes float64, _ error) {
	err := filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if errors.Is(err, fs.ErrNotExist) { // an upload was just completed
			return nil
		}
		if err == nil && info.Mode().IsRegular() && info.ModTime().After(since) {
			bytes += float64(info.Size())
		}
		return err
	})
	return bytes, err
}

func (r *smallPrimaryRun) runUniform(ctx context.Context, into *loadResult) error {
	return r.runTransactions(ctx, r.orders, into)
}

var choiceOfOrder = regexp.MustCompile(`(?m)^\\set n .*$`)

// runTransactions runs the shop's load on the first so many orders, all equally often.
func (r *smallPrimaryRun) runTransactions(ctx context.Context, orders int, into *loadResult) (err error) {
	logs := filepath.Join(r.dir, fmt.Sprint("latencies-", r.loads))
	if err := r.primary.MakeDir(logs); err != nil {
		return err
	}
	script := choiceOfOrder.ReplaceAllLiteralString(r.shopLoad.load, fmt.Sprintf(`\set n random(1, %d)`, orders))
	into.rate, err = r.runScript(ctx, script, r.loadDuration(), "--log", "--log-prefix", filepath.Join(logs, "log"))
	if err != nil {
		return err
	}
	into.p99, err = loggedP99(logs)
	return err
}

// loggedP99 reads the only transaction log of pgbench in a directory, and returns milliseconds.
func loggedP99(dir string) (float64, error) {
	logs, _ := filepath.Glob(filepath.Join(dir, "log.*")) // the pattern is valid
	if len(logs) != 1 {
		return 0, fmt.Errorf("expected one log of pgbench, found %q", logs)
	}
	text, err := os.ReadFile(logs[0])
	if err != nil {
		return 0, err
	}
	var latencies lags
	for line := range strings.Lines(string(text)) {
		microseconds, err := strconv.ParseFloat(strings.Fields(line)[2], 64)
		if err != nil {
			return 0, err
		}
		latencies = append(latencies, microseconds/1000)
	}
	return latencies.p99(), nil
}

func (r *smallPrimaryRun) bulkBytes() float64 { return 5 * primaryDisk * r.share }

const createUnvacuumed = createLoaded + " with (autovacuum_enabled = off)"

// runBulkLoad loads a new table, and drops it again.
func (r *smallPrimaryRun) runBulkLoad(ctx context.Context, into *loadResult) (err error) {
	if _, err := r.primary.SQL(ctx, "postgres", createUnvacuumed); err != nil {
		return err
	}
	into.rate, err = r.repeatExport(ctx, r.bulkBytes())
	if err != nil {
		return err
	}
	_, err = r.primary.SQL(ctx, "postgres", "drop table loaded")
	return err
}

// repeatExport copies so many bytes into the table loaded in one transaction, and returns the megabytes per second.
func (r *mountRun) repeatExport(ctx context.Context, bytes float64) (float64, error) {
	info, err := os.Stat(r.exportFile())
	if err != nil {
		return 0, err
	}
	copies := slices.Repeat([]string{fmt.Sprintf("copy loaded from '%s'", r.exportFile())}, int(bytes/float64(info.Size()))+1)
	began := time.Now()
	if _, err := r.primary.SQL(ctx, "postgres", strings.Join(copies, "; "), "checkpoint"); err != nil {
		return 0, err
	}
	return float64(len(copies)) * float64(info.Size()) / 1e6 / time.Since(began).Seconds(), nil
}

func (r *smallPrimaryRun) addResults() {
	const ours, peer, largePeer = "Everpage", "plain directory", "with the large WAL"
	small, plain, lean := r.managed, r.plain, r.withoutImages
	r.report.compare("transactions if the working set fits: "+r.size, "≥ 1.3×", small.hot.rate >= 1.3*plain.hot.rate,
		fmt.Sprintf("%d clients run the shop's load on %d orders for %.0f s, from empty caches, under `everpage primary --disk 1GB`. All primaries have data checksums, "+
			"`max_wal_size = %s`, and %d MiB of memory including the page cache and the mount. Commits wait for the same node, which shares their cores and their disk",
			loadClients, hotOrders, r.loadDuration().Seconds(), primaryMaxWAL, primaryMemory>>20),
		of(ours, "tps", small.hot.rate), of(peer, "tps", plain.hot.rate), of("p99", "ms", small.hot.p99), of("the baseline's", "ms", plain.hot.p99))
	r.report.compare("the same without page images", "≥ 1.8×", lean.rate >= 1.8*plain.hot.rate, "`full_page_writes = off`, which the baseline cannot safely have",
		of(ours, "tps", lean.rate), of(peer, "tps", plain.hot.rate), of("p99", "ms", lean.p99))
	r.report.compare("that beside a large WAL", "≥ 1.25×", lean.rate >= 1.25*r.largeWAL.rate, "the baseline has `max_wal_size = "+largeMaxWAL+"`, and so writes few images",
		of(ours, "tps", lean.rate), of(largePeer, "tps", r.largeWAL.rate), of("the baseline's p99", "ms", r.largeWAL.p99))
	r.report.compare("the same load on a durable mount", "", true, "`restore --take-over --mount --disk 1GB`, with page images",
		of(ours, "tps", r.durable.rate), of(peer, "tps", plain.hot.rate))
	r.report.compare("transactions with uniform keys", "≥ 0.8×", small.uniform.rate >= 0.8*plain.uniform.rate, "the same load on all orders, with page images",
		of(ours, "tps", small.uniform.rate), of(peer, "tps", plain.uniform.rate), of("p99", "ms", small.uniform.p99), of("the baseline's", "ms", plain.uniform.p99))
	r.report.compare("a bulk load: "+number(r.bulkBytes()/1e9)+" GB", "≥ 0.7×", small.bulk.rate >= 0.7*plain.bulk.rate,
		"`COPY` of orders into a table of text columns without indexes, in one transaction, including the next checkpoint",
		of(ours, "MB/s", small.bulk.rate), of(peer, "MB/s", plain.bulk.rate))
	r.report.compare("uploads for a transaction without page images", "≤ 0.3×", lean.uploaded <= 0.3*small.hot.uploaded,
		"all objects that are written during the first load, and by a backup after it",
		of(ours, "kB", lean.uploaded/1e3), of("with images", "kB", small.hot.uploaded/1e3))
	peak := small.hot.max(lean.footprint).max(small.uniform.footprint).max(small.bulk.footprint)
	r.report.add("peak disk with `--disk 1GB`", "≤ 1024 MiB", peak.disk <= primaryDisk>>20, "all files and the cache, sampled twice a second during the loads",
		of("peak", "MiB", peak.disk), of("WAL alone", "MiB", peak.wal))
	r.report.add("peak memory of the mount", "≤ 256 MiB", peak.memory <= 256, "", of("peak", "MiB", peak.memory))
}
