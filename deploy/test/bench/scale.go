package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"time"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// scaleRun holds the figures of one size of the shop.
type scaleRun struct {
	bytes                           float64
	list, show, undo, clone, branch series // seconds
	idleList                        series // seconds, once the restarted node has finished its background work
	command, node                   series // MiB
}

// scale runs the same commands, after the same amount of WAL, on the shop and on one of ten times its size.
func (b *bench) scale(ctx context.Context) error {
	var runs [2]scaleRun
	for i, orders := range []int{b.shopOrders, 10 * b.shopOrders} {
		if err := b.withEndpoint(ctx, orders, func(r *branchRun) error { return runs[i].measure(ctx, r) }); err != nil {
			return err
		}
	}
	small, large := runs[0], runs[1]
	note := fmt.Sprintf("a database of %.0f MB (%s), after %.0f MB of WAL. Before each command the node is restarted and its files are removed "+
		"from the page cache", large.bytes/1e6, b.shopLoad.origin, float64(b.shopWAL/5)/1e6)
	compare := func(what, unit string, large, small series) {
		ours, peer := of("large", unit, large...), of(fmt.Sprintf("at %.0f MB", runs[0].bytes/1e6), unit, small...)
		goal, met := "≤ 2×", ours.Median <= 2*peer.Median
		if unit == "MiB" {
			goal, met = "≤ 512 MiB", ours.Median <= 512
		}
		b.report.compare(what, goal, met, note, ours, peer)
		note = ""
	}
	compare("`changes`", "s", large.list, small.list)
	note = "the same after all other commands; the node's files are removed from the page cache again once it is idle"
	compare("`changes` on an idle node", "s", large.idleList, small.idleList)
	compare("`changes --xid` of 1,000 rows", "s", large.show, small.show)
	compare("`undo --apply` of them", "s", large.undo, small.undo)
	compare("first row of a new clone", "s", large.clone, small.clone)
	compare("first row of a new branch", "s", large.branch, small.branch)
	compare("peak memory of the undo", "MiB", large.command, small.command)
	compare("peak memory of the node", "MiB", large.node, small.node)
	return nil
}

func (s *scaleRun) measure(ctx context.Context, r *branchRun) (err error) {
	if s.bytes, err = databaseSize(ctx, r.primary); err != nil {
		return err
	}
	start, err := walPosition(ctx, r.primary)
	if err == nil {
		err = r.runLoad(ctx, func(at pg.LSN) bool { return int64(at-start) >= r.shopWAL/5 })
	}
	for run := 0; run < r.coldRuns() && err == nil; run++ {
		err = errors.Join(s.accident(ctx, r.shop, run), s.copies(ctx, r, fmt.Sprint("copy", run)))
	}
	for run := 0; run < r.coldRuns() && err == nil; run++ {
		err = s.idleList.add(r.listWhenIdle(ctx, 2*r.coldRuns()))
	}
	err = errors.Join(err, r.emptyCaches(ctx)) // records the peak
	s.node = series{r.node.peak}
	return err
}

// listWhenIdle times `changes` on a restarted node that has nothing else to do.
func (s *shop) listWhenIdle(ctx context.Context, transactions int) (float64, error) {
	if err := s.emptyCaches(ctx); err != nil {
		return 0, err
	}
	// Its first measurement of disk usage starts after some seconds, and mostly waits for the disk.
	if err := errors.Join(waitIdle(ctx, s.node.Pid(), 12*time.Second), uncache(s.node.Data())); err != nil {
		return 0, err
	}
	seconds, _, err := s.ask(ctx, question{[]string{"changes"}, func(got rowsResult) bool { return len(got.Transactions) == transactions }})
	return seconds, err
}

// accident updates rows all over the table, finds that transaction, and undoes it.
func (s *scaleRun) accident(ctx context.Context, r *shop, run int) error {
	step := r.orders/smallRows - 1
	spread := numbered(step+run, step*smallRows+run, step)
	before, err1 := r.readOrders(ctx, spread)
	xid, err2 := r.primary.Value(ctx, "postgres", addOne(spread)+selectXID)
	after, err3 := r.readOrders(ctx, spread)
	if err := errors.Join(err1, err2, err3); err != nil {
		return err
	}
	var peak float64
	cold := func(q question) (seconds float64, err error) {
		if err = r.emptyCaches(ctx); err == nil {
			seconds, peak, err = r.ask(ctx, q)
		}
		return seconds, err
	}
	list := question{[]string{"changes"}, func(got rowsResult) bool { return len(got.Transactions) == 2*run+1 }} // with the earlier undos
	undo := question{[]string{"undo", "--xid", xid, "--into", r.primary.URI("postgres"), "--apply"}, func(rowsResult) bool {
		now, err := r.readOrders(ctx, spread)
		return err == nil && maps.EqualFunc(now, before, maps.Equal)
	}}
	err := errors.Join(s.list.add(cold(list)), s.show.add(cold(showTransaction(xid, before, after))), s.undo.add(cold(undo)))
	return s.command.add(peak, err)
}

// copies times a new clone and a new branch up to their first row.
func (s *scaleRun) copies(ctx context.Context, r *branchRun, name string) error {
	const query = "select total from orders" + firstOrder
	firstRow := func(create func() (string, error)) (float64, error) {
		want, err := r.primary.Value(ctx, "postgres", query)
		if err = errors.Join(err, r.emptyCaches(ctx)); err != nil {
			return 0, err
		}
		began := time.Now()
		uri, err := create()
		if err != nil {
			return 0, err
		}
		got, err := pgtest.Query(ctx, uri, query)
		if err == nil && got != want {
			err = fmt.Errorf("WRONG ANSWER: the first order's total is %q, but the primary has %q", got, want)
		}
		return time.Since(began).Seconds(), err
	}
	clone := func() (string, error) {
		c, err := r.clones.Create(ctx, name)
		if err != nil {
			return "", err
		}
		return fmt.Sprintf("host=%s port=%d user=postgres", filepath.Join(r.clones.Dir, name, "socket"), c.SocketPort()), nil
	}
	return errors.Join(s.clone.add(firstRow(clone)), s.branch.add(firstRow(func() (string, error) { return r.create(ctx, name) })), r.asleep(ctx))
}
