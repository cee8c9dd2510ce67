package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// growthRun holds the figures of one steady state.
type growthRun struct {
	outcome
	size    string
	peak    float64 // MiB
	recent  keyReads
	scan    series
	distant distantReads
}

// leastTrims is how often a node must have uploaded and trimmed for a run to count as a steady state.
const leastTrims = 3

// growth runs one load three times with the same settings: briefly, ten times as long, and as long on ten times the
// database. The rounds are short, because page images are the quickest way to write much WAL. The rate leaves two
// cores partly idle, since a saturated node has no steady state.
//
// A run fails unless the node has uploaded and trimmed at least three times. The short local history makes layers much
// shorter than the default does, so only the ratios carry over. The runs follow one another, so short steps vary with
// the machine's speed.
func (b *bench) growth(ctx context.Context) (failed error) {
	localHistory := b.scaled(8 * time.Second).String()
	p := plan{workload: b.shopLoad, tableRows: 200_000, rounds: 16, transactions: 2000, rate: 800, keys: 2000, buffers: 512,
		nodeArgs: []string{"--local-history", localHistory, "--gc-grace", localHistory}}.times(b.share)
	var runs [3]growthRun
	for i, factor := range []struct{ history, database int }{{1, 1}, {10, 1}, {10, 10}} {
		grown := p
		grown.rounds, grown.tableRows = p.rounds*factor.history, p.tableRows*factor.database
		failed = errors.Join(failed, b.growthOf(ctx, grown, &runs[i]))
		if runs[i].wal == 0 {
			return failed
		}
	}
	b.addGrowth("history", runs[0], runs[1], fmt.Sprintf("%s. A tenth: %s. All runs use %s, and a node with `%s`. Clones on the node are of "+
		"the latest LSN, those from the object store of three fifths of the load", runs[1].size, runs[0].size, p.origin, strings.Join(p.nodeArgs, " ")))
	b.addGrowth("database", runs[1], runs[2], runs[2].size+". A tenth is the longer run above")
	large, peak := runs[2], max(runs[0].peak, runs[1].peak, runs[2].peak)
	b.report.add("peak memory of the node", "≤ 512 MiB", peak <= 512, "", of("all runs", "MiB", peak))
	half := len(large.nodeDisk) / 2
	first, second := slices.Max(large.nodeDisk[:half+1]), slices.Max(large.nodeDisk[half:])
	b.report.compare("peak disk of the node", "< 1.33×", second < first*4/3, "all of `--data` in the second half of the last run",
		of("node", "GB", second/1e9), of("in the first half", "GB", first/1e9), of("once the node is idle", "GB", large.idleDisk/1e9),
		of("layers in the object store", "GB", (large.base.kept+large.kept)/1e9))
	return failed
}

// addGrowth compares two runs that differ in one dimension.
func (b *bench) addGrowth(dimension string, small, large growthRun, note string) {
	compare := func(what, unit string, value func(growthRun) series) {
		if len(value(large)) > 0 && len(value(small)) > 0 { // else a step has failed
			ours, peer := of("large", unit, value(large)...), of("a tenth", unit, value(small)...)
			b.report.compare(dimension+": "+what, "< 1.33×", ours.Median < peer.Median*4/3, note, ours, peer)
			note = ""
		}
	}
	timeFor := func(amount float64, rates series) (times series) {
		for _, rate := range rates {
			times = append(times, amount/rate)
		}
		return times
	}
	compare("CPU time per GB of WAL", "s", func(r growthRun) series { return series{r.node.cpu / r.wal * 1e9} })
	compare("layers kept per WAL byte", "", func(r growthRun) series { return series{r.kept / r.wal} })
	compare("uploaded per WAL byte", "", func(r growthRun) series { return series{r.uploaded / r.wal} })
	compare("bytes written per WAL byte", "", func(r growthRun) series { return series{r.node.written / r.wal} })
	compare("first row of a clone", "s", func(r growthRun) series { return r.recent.firstRow })
	compare("first read by key in a clone", "ms", func(r growthRun) series { return timeFor(keyClients*1e3, r.recent.rate) })
	compare("first scan in a clone, per GB", "s", func(r growthRun) series { return timeFor(1e3, r.scan) })
	compare("first row from the object store", "s", func(r growthRun) series { return r.distant.firstRow })
	compare("first read by key from the object store", "ms", func(r growthRun) series { return r.distant.milli })
	compare("first scan from the object store, per GB", "s", func(r growthRun) series { return timeFor(1e3, r.distant.scan) })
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
		if r.size = fmt.Sprintf("%s, with %d trims", l.describe(r.outcome), len(l.trims)); len(l.trims) < leastTrims && b.share >= 1 {
			return fmt.Errorf("no steady state: %s", r.size)
		}
		progress("%s; per WAL byte: %.2f kept, %.2f uploaded, %.2f written, %.1f ns of CPU", r.size, r.kept/r.wal, r.uploaded/r.wal, r.node.written/r.wal, r.node.cpu/r.wal*1e9)
		recent := func(ctx context.Context) (err error) {
			now := l.end // the rows are the same, but that LSN may have left the node by now
			if now.lsn, err = quiet(ctx, l.primary); err != nil {
				return err
			}
			return l.inColdClone(ctx, l.node, now, "keys", func(c replica) error { return errors.Join(r.recent.measure(ctx, c), r.scan.add(c.scan(ctx))) })
		}
		distant := func(ctx context.Context) error {
			store, err := l.loseNode(ctx)
			if err == nil {
				r.distant, err = l.readDistant(ctx, store)
			}
			return err
		}
		err = steps(ctx, append(slices.Repeat([]func(context.Context) error{recent}, b.coldRuns()), distant)...)
		r.peak = l.node.peak
		return err
	})
}
