package clocks

import (
	"context"
	"fmt"
	"time"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

const (
	observeEvery = time.Second
	saveEvery    = time.Minute
	// setbackNotice is how long doctor mentions that the primary's clock was set back.
	setbackNotice = 24 * time.Hour
)

// Watcher keeps the journal of a source, and reports on the clock of its primary.
type Watcher struct {
	Journal *Journal
	Cluster *cluster.Cluster
	Store   *chunk.Store
	Duties  *duty.Board
	// Setback, if set, is called every second with the result of lastSetback for main.
	Setback func(ctx context.Context, at pg.LSN) error

	seen map[uint32]position
}

// position is how far a lineage was readable, and where its last commit ended then.
type position struct{ readable, commit pg.LSN }

// Record keeps the journal until ctx ends.
func (w *Watcher) Record(ctx context.Context) error {
	const subject = "recording the arrival of commits"
	tick := retry.NewTicker(observeEvery)
	defer tick.Stop()
	var saved time.Time
	for {
		s, changed := w.Cluster.Watch()
		w.observe(s)
		if s.Main != 0 && (time.Since(saved) >= saveEvery || ctx.Err() != nil) {
			w.Duties.Report(duty.Housekeeping, subject, w.Journal.save())
			saved = time.Now()
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-tick.C:
		}
	}
}

// observe adds the newest commit of each lineage to the journal.
//
// Of the commits up to a lineage's first arrival, the journal knows only that they are no younger. That is all that it
// can know after an upgrade, a recovery or a join. A lineage that begins while the node watches gets a first arrival
// without any commit.
func (w *Watcher) observe(s *fsm.State) {
	if s.Main == 0 { // the state may not have been loaded yet
		return
	}
	parents := map[uint32]uint32{}
	for _, b := range s.Branches {
		parents[b.Number] = b.Parent
	}
	for _, b := range s.Named {
		parents[b.Number] = b.Parent
	}
	w.seen = w.positions(parents)

	j := w.Journal
	j.mu.Lock()
	defer j.mu.Unlock()
	j.tick()
	next := map[uint32][]arrival{}
	for lineage, parent := range parents {
		list, known := j.Lineages[lineage]
		at, readable := w.seen[lineage]
		switch {
		case lineage == s.Main && s.Follow.Kind == pg.KindReplay: // an import delivers old commits
			list = nil
		case parent == 0 && !s.Branch(lineage).Imported, !known && len(j.Lineages[parent]) > 0:
			list = []arrival{{Uptime: j.Uptime}}
		}
		if readable && (len(list) == 0 || at.commit > list[len(list)-1].LSN) {
			list = append(list, arrival{j.Uptime, at.commit})
		}
		next[lineage] = list
	}
	j.Lineages = next
}

// positions returns the positions of those lineages that are readable on this node.
func (w *Watcher) positions(lineages map[uint32]uint32) map[uint32]position {
	found := map[uint32]position{}
	for lineage := range lineages {
		p, ok := w.Store.Progress(lineage)
		if !ok || p.Consistent == 0 {
			continue
		}
		at := w.seen[lineage]
		if at.readable != p.Readable {
			last, _, err := w.Store.Neighbours(lineage, p.Readable)
			if err != nil { // the commits count as arriving later, which is safe
				continue
			}
			at = position{readable: p.Readable}
			if last != nil {
				at.commit = last.End
			}
		}
		found[lineage] = at
	}
	return found
}

// Check reports on the primary's clock until ctx ends. It thereby keeps the runs of main current, so that no command
// has to wait for a long scan.
func (w *Watcher) Check(ctx context.Context) error {
	const subject = "the primary"
	var runs []chunk.ClockRun
	var lineage uint32
	var readable, oldest pg.LSN
	for retry.Sleep(ctx, retry.UntilTick(observeEvery)) == nil {
		main := w.Cluster.State().Main
		p, ok := w.Store.Progress(main)
		if !ok || p.Consistent == 0 {
			w.Duties.Forget(duty.Clock, subject)
			continue
		}
		if start := w.Store.Oldest(main); main != lineage || p.Readable != readable || start != oldest {
			var err error
			runs, err = w.Store.ClockRuns(ctx, main)
			w.Duties.Report(duty.Housekeeping, "reading commit times", err)
			if err != nil {
				continue
			}
			lineage, readable, oldest = main, p.Readable, start
		}
		w.Duties.Report(duty.Clock, subject, judge(runs))
		if w.Setback != nil {
			w.Duties.Report(duty.Housekeeping, "recording a jump of the clock", w.Setback(ctx, lastSetback(runs)))
		}
	}
	return ctx.Err()
}

// lastSetback returns the end of the first commit after the clock was last set back, or 0.
func lastSetback(runs []chunk.ClockRun) pg.LSN {
	if len(runs) < 2 {
		return 0
	}
	return runs[len(runs)-1].First.End
}

// judge returns what the commit times show to be wrong with the primary's clock, or nil.
func judge(runs []chunk.ClockRun) error {
	if len(runs) == 0 {
		return nil
	}
	current := runs[len(runs)-1]
	if InFuture(current.Last.Time) {
		return fmt.Errorf("the latest commit is dated %s, which is in the future by this node's clock", Format(current.Last.Time))
	}
	if len(runs) == 1 {
		return nil
	}
	from, to := runs[len(runs)-2].Last.Time, current.First.Time
	stillBehind := current.Last.Time < from && !InFuture(from)
	if !stillBehind && time.Since(from.Time()).Abs() > setbackNotice && time.Since(to.Time()).Abs() > setbackNotice {
		return nil
	}
	return duty.WithRemedy(fmt.Errorf("it was set back from %s to %s, at %s", Format(from), Format(to), current.First.Start),
		"check that the primary's clock is right now, and use --lsn or --xid for moments around the jump; this warning ends after a day")
}

// Format prints a time for a message.
func Format(t pg.Timestamp) string { return t.Time().UTC().Format("2006-01-02 15:04:05-07") }
