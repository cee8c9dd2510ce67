package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/survey"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file maintains tails, the lineages that are no longer followed. Peers may still need their WAL, and WAL beyond a
// switch point may be on some nodes only, so it is exchanged, ingested and archived. Each tail has its own goroutine,
// whose failure does not interrupt following.

// tailKeeper maintains the tails of a source.
type tailKeeper struct {
	env
	status   *reporter
	spools   *spools
	archiver *Archiver
	imports  *imports
}

const (
	// tailEvery is the interval at which nodes poll each other for the WAL of tails.
	tailEvery = 5 * time.Second
	// tailWait bounds one poll, so that a stalled peer cannot block it.
	tailWait = 3 * time.Second
	// tailArchiveWait bounds one download from the archive, and is the pause after one that has failed.
	tailArchiveWait = time.Minute
)

// tail is a lineage that is no longer followed.
type tail struct {
	target
	tip uint32 // the last lineage that continues it, or its own number
}

// tails lists main, the last lineage of each ended history, the ancestors of these and of followed, and the abandoned
// lineages, except followed itself.
func tails(s *cluster.State, followed uint32) (list []tail, err error) {
	seen := map[uint32]bool{followed: true}
	for _, tip := range s.Branches {
		if (tip.Number != followed && tip.Number != s.Main && !endsHistory(s, &tip)) || !tip.Imported {
			continue
		}
		line := s.Line(tip.Number)
		for i, b := range line {
			if seen[b.Number] {
				continue
			}
			seen[b.Number] = true
			t := tail{tip: tip.Number}
			if t.target, err = (target{}).of(s, b); err != nil {
				return nil, err
			}
			if i < len(line)-1 && line[i+1].Timeline == b.Timeline {
				continue // the child replays this WAL and owns its spool
			}
			list = append(list, t)
		}
	}
	for _, b := range s.Branches {
		if seen[b.Number] || !isAbandoned(s, &b) {
			continue
		}
		st, err := target{}.of(s, &b)
		if err != nil {
			return nil, err
		}
		list = append(list, tail{target: st, tip: b.Number})
	}
	return list, nil
}

// endsHistory reports whether a lineage was main when its history ended. A root does not record that, so after a recovery
// the history's newest lineage counts.
func endsHistory(s *cluster.State, b *fsm.Branch) bool {
	if b.Hole != "" {
		return true
	}
	if b.Number > s.Main || s.SameHistory(b.Number, s.Main) {
		return false
	}
	return !slices.ContainsFunc(s.Branches, func(other fsm.Branch) bool {
		return (other.Number > b.Number || other.Hole != "") && s.SameHistory(other.Number, b.Number)
	})
}

// isAbandoned reports whether a lineage is retained, but no ancestor of main since a restore in place. After a crash or a
// recovery, its last commits may be in the WAL alone. A lineage that shares its spool because of a repair does not count.
func isAbandoned(s *cluster.State, b *fsm.Branch) bool {
	_, isAncestor := s.MainLeft(b.Number)
	if isAncestor || b.Number >= s.Main || b.Parent == 0 || !b.Imported {
		return false
	}
	if !s.SameHistory(b.Number, s.Main) || s.Horizon(b.Number).Expired {
		return false
	}
	return !slices.ContainsFunc(s.Branches, func(other fsm.Branch) bool {
		return other.Number != b.Number && other.Timeline == b.Timeline && s.SameHistory(other.Number, b.Number)
	})
}

// run maintains all tails until ctx ends. followed is the lineage that is being followed, or 0.
func (k *tailKeeper) run(ctx context.Context, followed uint32) error {
	left, err := tails(k.cluster.State(), followed)
	if err != nil {
		return err
	}
	var keeping sync.WaitGroup
	keeping.Go(func() { k.imports.copyOtherLineages(ctx) })
	keeping.Go(func() { k.sweep(ctx) })
	for _, t := range left {
		keeping.Go(func() {
			err := k.keepTail(ctx, t)
			if errors.Is(err, errTailExpired) {
				k.spools.share(t.Branch, nil)
			} else if err != nil && ctx.Err() == nil {
				k.log.Info("this node does not keep the WAL of an old timeline", "branch", t.Branch, "timeline", t.Timeline, "reason", err)
			}
		})
	}
	keeping.Wait()
	<-ctx.Done()
	return context.Cause(ctx)
}

// duringBaseBackup maintains all tails until stop is called, if a new history awaits its base backup. A mounted primary
// reads that backup from the old history, whose end may be only in the spool after a crash or a recovery.
func (k *tailKeeper) duringBaseBackup(ctx context.Context, st target) (stop func()) {
	if !st.Phase.addsHistory() {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	var keeping sync.WaitGroup
	keeping.Go(func() {
		err := k.run(ctx, 0)
		if ctx.Err() == nil {
			k.status.warn("could not maintain the WAL of the previous history: " + err.Error())
		}
	})
	return func() {
		cancel()
		keeping.Wait()
	}
}

// forkDetached creates a missing lineage of main's ancestry while main is not followed, once its parent has reached
// the fork. A node that serves no shards copies the lineage instead.
func (k *tailKeeper) forkDetached(ctx context.Context, st target) error {
	s := k.cluster.State()
	_, here := k.store.Progress(st.Branch)
	detached := !s.Follow.HasPrimary() && fsm.Serves(s.Map, k.cluster.ID())
	superseded := s.Beginning() && len(s.Owned(k.cluster.ID())) > 0 // the holders of the old history are joining then
	if here || st.Parent == 0 || (!detached && !superseded) {
		return nil
	}
	if !slices.ContainsFunc(s.Line(s.Main), func(b *fsm.Branch) bool { return b.Number == st.Branch }) {
		return nil
	}
	if parent := s.Branch(st.Parent); parent == nil || parent.Timeline == st.Timeline { // a repair needs the primary
		return nil
	}
	if err := k.store.Wait(ctx, st.Parent, st.Fork); err != nil {
		return err
	}
	if err := MarkCopy(k.opt.Data, st.Branch, st.Fork); err != nil {
		return err
	}
	return k.store.Fork(st.Parent, st.Branch, st.Fork)
}

// errTailExpired ends keepTail once the spool may be deleted.
var errTailExpired = errors.New("the lineage has expired")

// keepTail fetches, ingests, archives and trims the WAL of one tail.
func (k *tailKeeper) keepTail(ctx context.Context, t tail) (err error) {
	if err := k.forkDetached(ctx, t.target); err != nil {
		return err
	}
	if err := k.store.Wait(ctx, t.Branch, 0); err != nil { // until the lineage has been copied
		return err
	}
	if k.spoolExpired(k.cluster.State(), t.Branch) {
		return errTailExpired
	}
	w, err := k.spools.open(t.target, nil)
	if err != nil {
		k.spools.share(t.Branch, nil)
		return err
	}
	defer w.close()
	defer func() {
		if ctx.Err() == nil && !errors.Is(err, errTailExpired) { // other nodes may still need what the spool has
			task := fmt.Sprint("updating the WAL of the old timeline ", t.Timeline)
			k.opt.Duties.Report(duty.Maintain, task, duty.WithRemedy(err, "correct that, then restart the node"))
			defer k.opt.Duties.Forget(duty.Maintain, task)
			<-ctx.Done()
		}
	}()
	if k.opt.Temporary {
		err := w.replayAndDiscard(ctx)
		if ctx.Err() == nil { // nobody can ask this node for its duties
			k.log.Error("could not replay WAL in "+k.opt.Data, "error", err)
		}
		return err
	}
	archived, end := k.archiver.startTail(ctx, w.st, w.spool)
	defer end()
	tick := time.NewTicker(tailEvery)
	defer tick.Stop()
	var download tailDownload
	for {
		if k.spoolExpired(k.cluster.State(), t.Branch) {
			return errTailExpired
		}
		round, cancel := context.WithTimeout(ctx, tailWait)
		err := w.fill(round)
		cancel()
		if _, ok := errors.AsType[*wal.DivergedError](err); ok {
			k.status.warn("this node's WAL of an old timeline differs from another node's: " + err.Error())
		}
		if status, ok := k.archiver.StatusOf(t.Branch); ok {
			download.catchUp(ctx, w, status.End)
		}
		if err := w.spool.Err(); err != nil {
			return err
		}
		if err := w.ingestTail(ctx); err != nil {
			return err
		}
		// A node that has not reached the switch point needs this WAL, so it counts as part of the tip's.
		durable, _ := k.store.Durable(t.Branch)
		if _, err := w.spool.Trim(min(k.keptFrom(t.tip), max(durable.Resume, 1)-1, archived())); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		}
	}
}

// replayAndDiscard ingests WAL as soon as it is in the spool, and then frees its disk space, until ctx ends.
func (w *lineageWAL) replayAndDiscard(ctx context.Context) error {
	for {
		end := w.spool.Durable()
		if err := w.ingestTail(ctx); err != nil {
			return err
		}
		p, _ := w.store.Progress(w.st.Branch)
		if _, err := w.spool.Trim(p.Resume - min(p.Resume, pg.LSN(w.opt.SpoolKeep))); err != nil {
			return err
		}
		if err := w.spool.WaitDurable(ctx, end); err != nil {
			return err
		}
	}
}

// tailDownload fetches the end of a tail from the archive. No node has it if the one that archived it was lost or set back.
type tailDownload struct {
	tried   pg.LSN // the archive's end at the last download that got all it could
	retryAt time.Time
}

// catchUp makes no request unless the archive is known to end beyond this node's WAL.
func (d *tailDownload) catchUp(ctx context.Context, w *lineageWAL, archived pg.LSN) {
	own := positionsOf(w.store, w.st.Branch, w.spool)
	if archived <= max(own.End(), d.tried) || time.Now().Before(d.retryAt) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, tailArchiveWait)
	defer cancel()
	if w.tryArchive(ctx).Outcome == survey.Exhausted {
		d.tried = archived
	} else {
		d.retryAt = time.Now().Add(tailArchiveWait)
	}
}
