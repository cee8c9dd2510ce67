package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// growthRun holds the figures of one of the two sizes.
type growthRun struct {
	outcome
	size    string
	peak    float64 // MiB
	recent  keyReads
	distant distantReads
}

// growth runs the same load on a shop of 400 MB and on one of 4 GB, whose old history leaves the node. Nothing limits the
// rate, and the rounds are short, because page images are the quickest way to write 20 GB of WAL.
func (b *bench) growth(ctx context.Context) error {
	localHistory := b.scaled(2 * time.Minute)
	p := plan{workload: b.shopLoad, tableRows: 8_400_000, rounds: 14, minWAL: 20e9, transactions: 100_000, keys: 300, buffers: 512,
		nodeArgs: []string{"--backup-every", "30m", "--local-history", localHistory.String(), "--gc-grace", b.scaled(time.Minute).String()}}
	var small, large growthRun
	failed := b.growthOf(ctx, p.times(b.share/10), &small)
	if small.wal == 0 {
		return failed
	}
	failed = errors.Join(failed, b.growthOf(ctx, p.times(b.share), &large))
	if large.wal == 0 {
		return failed
	}
	const goal, most = "< 1.33×", 4.0 / 3
	compare := func(what, unit, note string, value func(growthRun) series) {
		if len(value(large)) > 0 && len(value(small)) > 0 { // else a step has failed
			ours, peer := of("large", unit, value(large)...), of("a tenth of the size", unit, value(small)...)
			b.report.add(what, goal, ours.Median < most*peer.Median, ours.Median/peer.Median, note, ours, peer)
		}
	}
	compare("CPU time per GB of WAL", "s", fmt.Sprintf("%s. The small run: %s. Both use %s, and a node with `%s`", large.size, small.size, p.origin,
		strings.Join(p.nodeArgs, " ")), func(r growthRun) series { return series{r.node.cpu / r.wal * 1e9} })
	compare("layers kept per WAL byte", "", "", func(r growthRun) series { return series{r.kept / r.wal} })
	compare("uploaded per WAL byte", "", "", func(r growthRun) series { return series{r.uploaded / r.wal} })
	compare("bytes written per WAL byte", "", "", func(r growthRun) series { return series{r.node.written / r.wal} })
	compare("first row of a clone", "s", "the latest LSN, with empty caches", func(r growthRun) series { return r.recent.firstRow })
	compare("first read by key in a clone", "ms", fmt.Sprintf("the mean of the next %d rows", p.keys-1), func(r growthRun) (times series) {
		for _, rate := range r.recent.rate {
			times = append(times, keyClients*1e3/rate)
		}
		return times
	})
	compare("first row from the object store", "s", "as of three fifths of the load, on a recovered node as for the lasting load",
		func(r growthRun) series { return r.distant.firstRow })
	compare("first read by key from the object store", "ms", "", func(r growthRun) series { return r.distant.milli })

	b.report.add("peak memory of the node", "≤ 512 MiB", large.peak <= 512, 0, "", of("large", "MiB", large.peak), of("a tenth of the size", "MiB", small.peak))
	const spool = 1 << 30 // the default of --wal-keep-size
	peak, firstHalf := slices.Max(large.nodeDisk), slices.Max(large.nodeDisk[:len(large.nodeDisk)/2+1])
	bound := 2*(large.base.store+large.kept*min(1, localHistory.Seconds()/large.took.Seconds())) + spool
	b.report.add("peak disk of the node", "≤ 1×", peak <= bound, peak/bound,
		"all of `--data` during the large load. The bound is twice the compressed database and local history, plus 1 GB of WAL",
		of("node", "GB", peak/1e9), of("bound", "GB", bound/1e9), of("in the first half of the load", "GB", firstHalf/1e9),
		of("once the node is idle", "GB", large.idleDisk/1e9), of("layers in the object store", "GB", (large.base.kept+large.kept)/1e9))
	b.report.add("peak disk of the primary, the node and the object store", "≤ 40 GB", large.allDisk <= 40e9, 0, "", of("all", "GB", large.allDisk/1e9))
	return failed
}

// scaled returns an interval of the full-size run, shortened like the load.
func (b *bench) scaled(d time.Duration) time.Duration {
	return max(time.Second, time.Duration(float64(d)*b.share).Round(time.Second))
}

// growthOf measures one size. After an error, r has the figures that were measured nevertheless.
func (b *bench) growthOf(ctx context.Context, p plan, r *growthRun) error {
	return b.withLasting(ctx, p, func(l *lasting) (err error) {
		if r.outcome, err = l.run(ctx); err != nil {
			return err
		}
		r.size = l.describe(r.outcome)
		progress("%s; per WAL byte: %.2f kept, %.2f uploaded, %.2f written, %.1f ns of CPU", r.size, r.kept/r.wal, r.uploaded/r.wal, r.node.written/r.wal, r.node.cpu/r.wal*1e9)
		recent := func(ctx context.Context) (err error) {
			now := l.end // the rows are the same, but that LSN may have left the node by now
			if now.lsn, err = quiet(ctx, l.primary); err != nil {
				return err
			}
			return l.inColdClone(ctx, l.node, now, "keys", func(c replica) error { return r.recent.measure(ctx, c) })
		}
		past := func(ctx context.Context) error {
			return l.inColdClone(ctx, l.node, l.past, "past", func(c replica) error { return c.verify(ctx) })
		}
		distant := func(ctx context.Context) error {
			store, err := l.loseNode(ctx)
			if err == nil {
				r.distant, err = l.readDistant(ctx, store)
			}
			return err
		}
		err = steps(ctx, append(slices.Repeat([]func(context.Context) error{recent}, b.coldRuns()), past, distant)...)
		r.peak = l.node.peak
		return err
	})
}
