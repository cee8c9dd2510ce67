package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"everpage/deploy/test/pgtest"
)

// This file compares a day's work under "everpage primary" with the same on a plain directory with a standby.

const (
	dayMemory = 1 << 30
	// bytesPerOrder includes its index entries.
	bytesPerOrder = 550
)

// dayData is the shop, as files to load.
type dayData struct {
	orders  int
	file    string // for COPY
	tables  string // SQL
	indexes string // SQL
	total   string // the sum of all orders
}

func (d dayData) size() string { return number(float64(d.orders)*bytesPerOrder/1e9) + " GB" }

// disk returns a third of the data, rounded down to megabytes.
func (d dayData) disk() int64 { return max(96<<20, int64(d.orders)*bytesPerOrder/3) &^ (1<<20 - 1) }

// daySide is one way to run the database.
type daySide struct {
	name  string
	start func(ctx context.Context, dir string, memory memoryCap) (dayServer, error)
}

// dayResult is what one side has achieved.
type dayResult struct {
	steps       []stepResult // as daySteps
	longestRead float64      // ms
	peak        footprint
}

type stepResult struct {
	rate float64
	cpu  cpuUse // microseconds for each unit
}

// day runs a day's work on each side in turn, so the machine's drift enters the ratios. It needs root, for a control group.
func (b *bench) day(ctx context.Context) error {
	if b.wants("small") {
		if err := b.compareDay(ctx, int(600_000*b.share), nil); err != nil {
			return err
		}
	}
	if !b.wants("large", "one") {
		return nil
	}
	return b.compareDay(ctx, int(6_000_000*b.share), func(d dayData) []daySide {
		return []daySide{b.managedSide("all pages local", 1, 20*d.disk()), b.plainSide("tuned baseline", tunedSettings)}
	})
}

// compareDay runs the usual sides, and any more.
func (b *bench) compareDay(ctx context.Context, orders int, more func(dayData) []daySide) (err error) {
	dir := filepath.Join(b.work, "day")
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	data, err := b.exportShop(ctx, filepath.Join(dir, "export"), orders)
	if err != nil {
		return err
	}
	sides := []daySide{b.plainSide("with a standby", nil), b.managedSide("one node", 1, data.disk())}
	if b.onlyStep != "one" {
		sides = append(sides, b.managedSide("three nodes", 3, data.disk()))
	}
	if b.onlyStep != "one" && more != nil {
		sides = append(sides, more(data)...)
	}
	results := make([]dayResult, len(sides))
	for i, side := range sides {
		results[i], err = b.workDay(ctx, filepath.Join(dir, "side"), side, data)
		if err != nil {
			return fmt.Errorf("%s: %w", side.name, err)
		}
	}
	b.reportDay(data, sides, results)
	return nil
}

func (b *bench) exportShop(ctx context.Context, dir string, orders int) (_ dayData, err error) {
	progress("day: making %d orders", orders)
	d := dayData{orders: orders, file: filepath.Join(dir, "files", "orders")}
	s, err := pgtest.Start(ctx, pgtest.Config{Dir: filepath.Join(dir, "server"), Settings: map[string]string{"maintenance_work_mem": "512MB"}})
	if err != nil {
		return d, err
	}
	defer func() { err = errors.Join(err, s.Close(), os.RemoveAll(filepath.Join(dir, "server"))) }()
	if _, err := s.Psql(ctx, "postgres", b.shopLoad.schema, map[string]string{"orders": strconv.Itoa(orders)}); err != nil {
		return d, err
	}
	if err := s.MakeDir(filepath.Dir(d.file)); err != nil {
		return d, err
	}
	if _, err := s.SQL(ctx, "postgres", fmt.Sprintf("copy orders to '%s'", d.file)); err != nil {
		return d, err
	}
	d.tables, err = s.Client(ctx, "pg_dump", "--section=pre-data")
	if err != nil {
		return d, err
	}
	d.indexes, err = s.Client(ctx, "pg_dump", "--section=post-data")
	if err != nil {
		return d, err
	}
	d.total, err = s.Value(ctx, "postgres", "select sum(total) from orders")
	return d, err
}

// workDay runs all steps one after another, so that each meets the background work of those before it.
func (b *bench) workDay(ctx context.Context, dir string, side daySide, data dayData) (result dayResult, err error) {
	memory, err := newMemoryCap(b.dayMemory())
	if err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, memory.remove(), os.RemoveAll(dir)) }()
	settle()
	server, err := side.start(ctx, dir, memory)
	if err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, server.close()) }()
	w := &workday{bench: b, dayData: data, server: server, dir: dir}
	if err := w.prepare(ctx); err != nil {
		return result, err
	}
	stopSampling := repeat(func() { result.peak.sample(server.agent()) })
	result.steps, err = w.runSteps(ctx, side.name)
	stopSampling()
	result.longestRead = w.longestRead.Seconds() * 1000
	return result, err
}

// dayMemory leaves a smaller run room for the mount's own memory.
func (b *bench) dayMemory() int64 { return int64(dayMemory * max(min(b.share, 1), 0.5)) }

func (w *workday) runSteps(ctx context.Context, side string) (results []stepResult, _ error) {
	for _, step := range daySteps {
		if step.prepare != nil {
			if err := step.prepare(w, ctx); err != nil {
				return nil, fmt.Errorf("before %s: %w", step.name, err)
			}
		}
		before, began := w.server.cpu(), time.Now()
		count, err := step.run(w, ctx)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", step.name, err)
		}
		took := time.Since(began).Seconds()
		result := stepResult{rate: count / took, cpu: w.server.cpu().since(before, count)}
		progress("day: %s: %s: %.0f a second for %.1f s; %+.1f", side, step.name, result.rate, took, result.cpu)
		results = append(results, result)
	}
	return results, nil
}

// ratios returns the geometric mean of some steps' ratios to a baseline, and the worst of those.
func (r dayResult) ratios(baseline dayResult, first, end int) (mean, worst float64) {
	logs, worst := 0.0, math.Inf(1)
	for i := first; i < end; i++ {
		ratio := r.steps[i].rate / baseline.steps[i].rate
		logs += math.Log(ratio)
		worst = min(worst, ratio)
	}
	return math.Exp(logs / float64(end-first)), worst
}

// reportDay takes the baseline first, and then Everpage with one node.
func (b *bench) reportDay(data dayData, sides []daySide, results []dayResult) {
	baseline, ours := results[0], results[1]
	others := func(unit string, value func(dayResult) float64) (list []measured) {
		for i := 2; i < len(sides); i++ {
			list = append(list, of(sides[i].name, unit, value(results[i])))
		}
		return list
	}
	summary := func(what string, aim float64, note string, value func(dayResult) float64) {
		goal := fmt.Sprintf("≥ %g×", aim)
		b.report.add(what+": "+data.size(), goal, value(ours) >= aim, note, of("Everpage", "×", value(ours)), others("×", value)...)
	}
	summary("geometric mean of the first ten steps", 1, b.dayMethod(), func(r dayResult) float64 {
		mean, _ := r.ratios(baseline, 0, usualSteps)
		return mean
	})
	summary("the worst of them", 0.6, "", func(r dayResult) float64 {
		_, worst := r.ratios(baseline, 0, usualSteps)
		return worst
	})
	summary("geometric mean of the other steps", 1, "", func(r dayResult) float64 {
		mean, _ := r.ratios(baseline, usualSteps, len(daySteps))
		return mean
	})
	for i, step := range daySteps {
		mine, theirs := ours.steps[i], baseline.steps[i]
		details := others("×", func(r dayResult) float64 { return r.steps[i].rate / theirs.rate })
		details = append(details, mine.cpu.details(theirs.cpu)...)
		b.report.compare(step.name+": "+data.size(), fmt.Sprintf("≥ %g×", step.aim), mine.rate >= step.aim*theirs.rate, step.note,
			of("Everpage", step.unit, mine.rate), of(sides[0].name, step.unit, theirs.rate), details...)
	}
	b.report.compare("longest read of a cached row during the `COPY`: "+data.size(), "≤ 100 ms", ours.longestRead <= 100, "",
		of("Everpage", "ms", ours.longestRead), of(sides[0].name, "ms", baseline.longestRead),
		others("ms", func(r dayResult) float64 { return r.longestRead })...)
	b.report.add("peak memory of the mount: "+data.size(), "≤ 256 MiB", ours.peak.memory <= 256, "", of("peak", "MiB", ours.peak.memory))
	b.report.add("peak disk: "+data.size(), "", true, "all files and the cache, with the temporary files of sorts, which `--disk` does not limit",
		of("peak", "MiB", ours.peak.disk), of("`--disk`", "MiB", float64(data.disk()>>20)))
}

func (b *bench) dayMethod() string {
	return fmt.Sprintf("each side runs all steps once, in order and without a pause, with data checksums and without autovacuum. The server, its "+
		"mount and their page cache have %d MiB of memory. Everpage has one node and its default settings, and `--disk` is a third of the data. "+
		"The baseline is a plain directory with a quarter of the memory as `shared_buffers`, a synchronous standby, and an archive by `zstd -1`; "+
		"tuned, it also has `max_wal_size = 16GB` and `wal_compression = lz4`. Nodes and standby share the server's cores and disk, but not its "+
		"memory. Concurrent steps have %d clients for %.0f s. The details are the other sides' ratios to the baseline, and the CPU time for each unit",
		b.dayMemory()>>20, loadClients, b.stepDuration().Seconds())
}

func (b *bench) stepDuration() time.Duration { return max(2*time.Second, b.shortened(20*time.Second)) }
