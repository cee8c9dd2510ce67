package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"everpage/wal/disk"
)

const (
	primaryDisk   = 1 << 30
	primaryMemory = 1 << 30
	primaryMaxWAL = "192MB"
	// hotOrders have about 200 MB of pages, since each lies on leaves of its own in the two indexes.
	hotOrders = 10_000
	// exportedOrders are in the file that the bulk load repeats.
	exportedOrders = 200_000
)

// smallPrimaryRun compares a plain primary with its successor, which has a disk limit.
type smallPrimaryRun struct {
	*mountRun
	memory memoryCap
}

// primaryResults are the measurements of one primary.
type primaryResults struct{ hot, uniform, bulk loadResult }

type loadResult struct {
	rate     float64 // transactions or megabytes per second
	p99      float64 // ms
	peakDisk float64 // MiB, of a mount
	peakWAL  float64
}

func (b *bench) smallPrimary(ctx context.Context) (err error) {
	memory, err := newMemoryCap(primaryMemory)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, memory.remove()) }()
	return b.withShopPrimary(ctx, max(b.mount.largeOrders, b.mount.orders), func(r *mountRun) error {
		return smallPrimaryRun{r, memory}.compare(ctx)
	})
}

func (r smallPrimaryRun) compare(ctx context.Context) error {
	if err := r.prepareTakeOver(ctx, primaryMaxWAL); err != nil {
		return err
	}
	plain, err := r.runLoads(ctx, 0)
	if err != nil {
		return fmt.Errorf("plain directory: %w", err)
	}
	if err := r.measureMoves(ctx); err != nil {
		return err
	}
	mount, err := r.mountProcess()
	if err != nil {
		return err
	}
	if err := r.memory.add(mount); err != nil {
		return err
	}
	small, err := r.runLoads(ctx, mount)
	if err != nil {
		return err
	}
	r.addResults(small, plain)
	return r.addMemory("small primary")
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

// measureMoves replaces the primary several times by a small one.
func (r smallPrimaryRun) measureMoves(ctx context.Context) error {
	if err := r.rest(ctx); err != nil {
		return err
	}
	var seconds series
	for range r.coldRuns() {
		want, err := r.primary.Value(ctx, "postgres", firstUpdateResult)
		if err != nil {
			return err
		}
		if err := r.lose(ctx, r.primary); err != nil {
			return err
		}
		settle()
		began := time.Now()
		if err := r.takeOver(ctx, primaryDisk); err != nil {
			return err
		}
		if err := seconds.add(secondsToAnswer(ctx, began, r.primary, firstUpdate, want)); err != nil {
			return err
		}
	}
	ours := of("move", "s", seconds...)
	r.report.add("first commit of a successor: "+r.size, "≤ 2 s", ours.Median <= 2,
		"from `restore --in-place --take-over --mount --disk 1GB` to an update that the node has confirmed, after the primary was stopped and deleted", ours)
	return nil
}

func (r smallPrimaryRun) loadDuration() time.Duration { return 5 * r.mount.duration }

// runLoads measures the primary. mount is the process of its mount, or 0.
func (r smallPrimaryRun) runLoads(ctx context.Context, mount int) (results primaryResults, err error) {
	if err := r.memory.add(r.primary.Pid()); err != nil {
		return results, err
	}
	for _, load := range []struct {
		name   string
		result *loadResult
		run    func(*loadResult) error
	}{
		{"hot", &results.hot, func(l *loadResult) error { return r.runTransactions(ctx, hotOrders, l) }},
		{"uniform", &results.uniform, func(l *loadResult) error { return r.runTransactions(ctx, r.orders, l) }},
		{"bulk", &results.bulk, func(l *loadResult) error { return r.runBulkLoad(ctx, l) }},
	} {
		if err := r.rest(ctx); err != nil {
			return results, err
		}
		progress("primary: the %s load begins", load.name)
		stopSampling := repeat(func() { r.sampleDisk(mount, load.result) })
		err := load.run(load.result)
		stopSampling()
		if err != nil {
			return results, fmt.Errorf("%s load: %w", load.name, err)
		}
		progress("primary: %+v", *load.result)
	}
	return results, nil
}

// sampleDisk measures the overlay, and the deleted files that the mount has open, such as its cache.
func (r smallPrimaryRun) sampleDisk(mount int, into *loadResult) {
	defer time.Sleep(500 * time.Millisecond)
	if mount == 0 {
		return
	}
	used := disk.Used(overlayOf(r.primary))
	descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", mount)) // the pattern is valid
	for _, descriptor := range descriptors {
		var st syscall.Stat_t
		if syscall.Stat(descriptor, &st) == nil && st.Nlink == 0 {
			used += st.Blocks * 512
		}
	}
	into.peakDisk = max(into.peakDisk, float64(used>>20))
	into.peakWAL = max(into.peakWAL, float64(disk.Used(filepath.Join(overlayOf(r.primary), "pg_wal"))>>20))
}

var choiceOfOrder = regexp.MustCompile(`(?m)^\\set n .*$`)

// runTransactions runs the shop's load on the first so many orders, all equally often.
func (r smallPrimaryRun) runTransactions(ctx context.Context, orders int, into *loadResult) (err error) {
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

func (r smallPrimaryRun) bulkBytes() float64 { return 5 * primaryDisk * r.share }

const createUnvacuumed = createLoaded + " with (autovacuum_enabled = off)"

// runBulkLoad loads a new table, and drops it again.
func (r smallPrimaryRun) runBulkLoad(ctx context.Context, into *loadResult) (err error) {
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

func (r smallPrimaryRun) addResults(small, plain primaryResults) {
	const ours, peer = "small primary", "plain directory"
	r.report.compare("transactions if the working set fits: "+r.size, "≥ 0.85×", small.hot.rate >= 0.85*plain.hot.rate,
		fmt.Sprintf("%d clients run the shop's load on %d orders for %.0f s, from empty caches. Both primaries have data checksums, `max_wal_size = %s`, "+
			"and %d MiB of memory including the page cache and the mount. Commits wait for the same node, which shares their cores and their disk",
			loadClients, hotOrders, r.loadDuration().Seconds(), primaryMaxWAL, primaryMemory>>20),
		of(ours, "tps", small.hot.rate), of(peer, "tps", plain.hot.rate))
	r.report.compare("their latency at p99", "≤ 2×", small.hot.p99 <= 2*plain.hot.p99, "", of(ours, "ms", small.hot.p99), of(peer, "ms", plain.hot.p99))
	r.report.compare("transactions with uniform keys", "≥ 0.4×", small.uniform.rate >= 0.4*plain.uniform.rate, "the same on all orders",
		of(ours, "tps", small.uniform.rate), of(peer, "tps", plain.uniform.rate), of("p99", "ms", small.uniform.p99), of("the baseline's", "ms", plain.uniform.p99))
	r.report.compare("a bulk load: "+number(r.bulkBytes()/1e9)+" GB", "≥ 0.5×", small.bulk.rate >= 0.5*plain.bulk.rate,
		"`COPY` of orders into a table of text columns without indexes, in one transaction, including the next checkpoint",
		of(ours, "MB/s", small.bulk.rate), of(peer, "MB/s", plain.bulk.rate))
	peak := max(small.hot.peakDisk, small.uniform.peakDisk, small.bulk.peakDisk)
	r.report.add("peak disk with `--disk 1GB`", "≤ 1024 MiB", peak <= primaryDisk>>20, "all files and the cache, sampled twice a second during the three loads",
		of("peak", "MiB", peak), of("WAL alone", "MiB", max(small.hot.peakWAL, small.uniform.peakWAL, small.bulk.peakWAL)))
}
