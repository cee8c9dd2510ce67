package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"everpage/deploy/test/nodetest"
)

// cost measures five minutes of the shop's load, which write about 5 GB of WAL.
func (b *bench) cost(ctx context.Context) error {
	return b.costOf(ctx, plan{workload: b.shopLoad, tableRows: 2_000_000, rounds: 5, transactions: 180_000, rate: 3000, keys: 20_000}, true)
}

// wide measures a load of another shape, so that nothing is tuned to the shop alone.
func (b *bench) wide(ctx context.Context) error {
	load, err := readWide()
	if err != nil {
		return err
	}
	return b.costOf(ctx, plan{workload: load, tableRows: 40_000, rounds: 5, transactions: 8000, rate: 500, keys: 2000}, false)
}

// costRun measures what a load costs a node and its peers, and how fast its history is read.
type costRun struct {
	*lasting
	headline bool // the run has goals, and the slower comparisons
}

func (b *bench) costOf(ctx context.Context, p plan, headline bool) error {
	p.peers, p.buffers, p.keys = true, 512, max(1+distantKeys, int(float64(p.keys)*b.share))
	if headline {
		p.laterKeys = 9 * p.keys
	}
	return b.withLasting(ctx, p.times(b.share), func(l *lasting) error {
		c := costRun{l, headline}
		o, err := l.run(ctx)
		if err != nil {
			return err
		}
		c.addCosts(o)
		if !headline {
			return steps(ctx, c.firstReads, c.memory)
		}
		return steps(ctx, c.firstReads, c.diff, c.memory, c.distant)
	})
}

// steps runs measurements that do not depend on each other. One that fails or hangs does not prevent the others.
func steps(ctx context.Context, all ...func(context.Context) error) (failed error) {
	const limit = 15 * time.Minute
	for _, step := range all {
		if ctx.Err() != nil {
			break
		}
		bounded, cancel := context.WithTimeout(ctx, limit)
		if err := step(bounded); err != nil {
			if errors.Is(bounded.Err(), context.DeadlineExceeded) {
				err = fmt.Errorf("timed out after %s: %w", limit, err)
			}
			progress("a step has failed: %v", err)
			failed = errors.Join(failed, err)
		}
		cancel()
	}
	return failed
}

// goal returns the goal of a row. Only the headline run has goals.
func (c costRun) goal(goal string) string {
	if !c.headline {
		return ""
	}
	return goal
}

// describe returns the size of a load, for the report.
func (l *lasting) describe(o outcome) string {
	return fmt.Sprintf("a database of %.0f MB with data checksums; %d rounds of a checkpoint and %d transactions wrote %.0f MB of WAL in %s",
		l.database/1e6, o.rounds, l.transactions, o.wal/1e6, o.took)
}

func (c costRun) addCosts(o outcome) {
	perWAL := func(name string, bytes float64) measured { return of(name, "", bytes/o.wal) }
	archive := perWAL("pgBackRest's WAL archive with zstd", o.archive)
	c.report.compare("layers kept per WAL byte", c.goal("≤ 0.25"), o.kept <= 0.25*o.wal,
		fmt.Sprintf("%s (%s). One node with default settings and a directory as its object store follows the primary, and so do a stock standby and "+
			"pgBackRest. Image layers count, the first backup does not", c.describe(o), c.origin),
		perWAL("layers", o.kept), archive)
	c.report.compare("uploaded per WAL byte, the WAL included", c.goal("≤ 0.65"), o.uploaded <= 0.65*o.wal, "", perWAL("uploaded", o.uploaded), archive)
	c.report.add("growth of the page store per WAL byte", "", true, "", perWAL("page store", o.store))
	c.report.compare("first backup per database byte", "", true, "",
		of("layers", "", o.base.kept/c.database), of("pgBackRest's full backup with zstd", "", o.base.archive/c.database))
	both := o.standby.cpu + o.archiving.cpu
	c.report.compare("CPU time of the node", c.goal("≤ 1×"), o.node.cpu <= both,
		fmt.Sprintf("until the last upload and all compactions are done. The standby has %d MB of shared buffers, and ends with a restartpoint. "+
			"Archiving is the primary's archiver with all processes of `archive-push`, and includes no backup", c.buffers),
		of("node", "s", o.node.cpu), of("a standby and pgBackRest's archiving with zstd", "s", both), of("the archiving alone", "s", o.archiving.cpu))
	c.report.compare("the same, to a standby alone", "", true, "", of("node", "s", o.node.cpu), of("standby", "s", o.standby.cpu))
	c.report.compare("bytes written per WAL byte", c.goal("≤ 1.4×"), o.node.written <= 1.4*o.standby.written,
		"`wchar` of the processes over the same period, uploads included", perWAL("node", o.node.written), perWAL("standby", o.standby.written))
}

// firstReads compares a clone of the past moment with restored directories.
func (c costRun) firstReads(ctx context.Context) error {
	if err := c.chill(ctx, c.node); err != nil {
		return err
	}
	var clone, plain keyReads
	var restored, replayed, cloneScan, plainScan, hintedScan series
	restore := func(data string) error {
		defer c.node.profile(ctx, "restore")()
		return c.node.call(ctx, nil, "restore", data, "--lsn", c.past.lsn.String())
	}
	emptyCaches := func(dir replica) error { return errors.Join(dir.server.Restart(ctx), uncache(dir.server.DataDir())) }
	err := c.inRestored(ctx, c.past, restore, func(dir replica) error {
		if err := restored.add(dir.firstRow(ctx)); err != nil {
			return err
		}
		for range c.coldRuns() {
			if err := c.inColdClone(ctx, c.node, c.past, "keys", func(r replica) error { return clone.measure(ctx, r) }); err != nil {
				return err
			}
			if err := errors.Join(emptyCaches(dir), plain.measureRates(ctx, dir)); err != nil {
				return err
			}
		}
		return dir.verify(ctx)
	})
	// A directory's first scan sets hint bits and prunes pages, so each repetition needs a new one.
	for run := 0; run < c.coldRuns() && err == nil; run++ {
		err = errors.Join(c.inRestored(ctx, c.past, restore, func(dir replica) error {
			return errors.Join(emptyCaches(dir), plainScan.add(dir.scan(ctx)), emptyCaches(dir), hintedScan.add(dir.scan(ctx)))
		}), c.inColdClone(ctx, c.node, c.past, "scan", func(r replica) error { return cloneScan.add(r.scan(ctx)) }))
	}
	if err != nil {
		return err
	}
	ours, peer := of("clone", "rows/s", clone.rate...), of("restored directory, not cached", "rows/s", plain.rate...)
	c.report.compare("first reads by key in a clone", c.goal("≥ 0.4×"), ours.Median >= 0.4*peer.Median,
		fmt.Sprintf("%d clients read %d random rows as of three fifths of the load. Before each clone the node is restarted and its files are "+
			"removed from the page cache. Every answer is compared with the primary's", keyClients, c.keys), ours, peer)
	if c.laterKeys > 0 {
		ours, peer = of("clone", "rows/s", clone.withLater...), of("restored directory, not cached", "rows/s", plain.withLater...)
		c.report.compare(fmt.Sprintf("the first %d reads by key", c.keys+c.laterKeys), c.goal("≥ 0.7×"), ours.Median >= 0.7*peer.Median, "", ours, peer)
	}
	ours, peer = of("clone", "MB/s", cloneScan...), of("restored directory, not cached", "MB/s", plainScan...)
	c.report.compare("first scan in a clone", c.goal("≥ 0.5×"), ours.Median >= 0.5*peer.Median,
		fmt.Sprintf("a table of %.0f MB at the same moment. The directory's first scan also sets hint bits and writes the pages; its second only reads",
			c.past.bytes/1e6), ours, peer, of("its second scan, not cached", "MB/s", hintedScan...))

	if err := uncache(c.backrest.dir); err != nil {
		return err
	}
	err = c.inRestored(ctx, c.past, func(data string) error { return c.backrest.restore(ctx, data, c.past.lsn) },
		func(r replica) error { return replayed.add(r.firstRow(ctx)) })
	if err != nil {
		return fmt.Errorf("pgBackRest: %w", err)
	}
	ours, peer = of("clone", "s", clone.firstRow...), of("pgBackRest restore and replay", "s", replayed...)
	c.report.compare("first row of a clone", "", true,
		fmt.Sprintf("from the command to the result, for the same moment. pgBackRest restores its full backup, and PostgreSQL then replays %.1f GB of WAL",
			c.past.wal/1e9), ours, peer)
	c.report.compare("first row after a full restore", "", true, "", of("restore", "s", restored...), peer)
	return nil
}

// diff compares the orders at the end of the load with those before its last changes.
func (c costRun) diff(ctx context.Context) (err error) {
	count := int(186_000 * c.share)
	from, err := c.primary.Value(ctx, "postgres", fmt.Sprintf("select changed from orders order by changed desc offset %d limit 1", count))
	if err != nil {
		return err
	}
	s := &shop{bench: c.bench, primary: c.primary, node: c.node}
	// A transaction may have begun before that time and committed after it.
	recent, err := s.readOrders(ctx, fmt.Sprintf("changed > timestamptz '%s' - interval '10 s'", from))
	if err = errors.Join(err, c.chill(ctx, c.node)); err != nil {
		return err
	}
	if s.clones, err = nodetest.StartClones(c.node.Node); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.clones.Close()) }()
	defer c.node.profile(ctx, "diff")()
	seconds, peak, err := s.ask(ctx, question{[]string{"diff", "orders", "--from", from}, func(r rowsResult) bool {
		for _, row := range r.Rows {
			if !maps.Equal(row.New, recent[row.Old["id"]]) || row.Old["total"] == row.New["total"] {
				return false
			}
		}
		return len(r.Rows) > count-loadClients && len(r.Rows) <= count+loadClients
	}})
	if err == nil {
		c.report.add(fmt.Sprintf("`diff` of %d changed rows", count), c.goal("≤ 10 s"), seconds <= 10,
			fmt.Sprintf("the last changes of the load among %d orders, all printed as JSON, with empty caches", c.tableRows),
			of("diff", "s", seconds), of("peak memory", "MiB", peak))
	}
	return err
}

func (c costRun) memory(context.Context) error {
	err := c.node.stop()
	c.report.add("peak memory of the node", c.goal("≤ 512 MiB"), c.node.peak <= 512, "the largest resident set during the import, the load and the reads above", of("peak", "MiB", c.node.peak))
	return err
}

// distant measures reads and a restore after the node is lost.
func (c costRun) distant(ctx context.Context) error {
	store, err := c.loseNode(ctx)
	if err != nil {
		return err
	}
	d, err := c.readDistant(ctx, store)
	if err != nil {
		return err
	}
	first, requests := of("clone", "s", d.firstRow...), of("requests", "", d.requests...)
	c.report.add("first row from the object store", c.goal("≤ 1.2 s"), first.Median <= 1.2, fmt.Sprintf("a clone of the same moment on a recovered node with `--disk-budget %s`, "+
		"which is restarted before each clone. The object store is an S3 server that answers %s late", c.distantBudget(), storeDelay), first)
	c.report.add("requests for a row by key from the object store", c.goal("≤ 6"), requests.Median <= 6, fmt.Sprintf("the mean of the next %d rows", distantKeys),
		requests, of("time", "ms", d.milli...), of("transferred", "kB", d.kilobytes...))
	c.report.add("first scan from the object store", "", true, "", of("clone", "MB/s", d.scan...))

	var recovered series
	err = c.inRestored(ctx, c.end, func(data string) error {
		n, err := c.serveHere(ctx, "recovered", store.env, "--store", store.url, "--recover")
		if err != nil {
			return err
		}
		defer n.Kill9()
		return n.call(ctx, nil, "restore", data, "--lsn", c.end.lsn.String())
	}, func(r replica) error {
		if err := recovered.add(r.firstRow(ctx)); err != nil {
			return err
		}
		_, err := r.scan(ctx)
		return err
	})
	if err == nil {
		c.report.add("first row after the loss of all nodes", "", true, "`serve --recover` from that object store, a full restore of the end of the load, and the start of the server",
			of("recover and restore", "s", recovered...))
	}
	return err
}
