package mountserver

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"everpage/cmd/compute/inquiry"
	"everpage/cmd/compute/walsender"
	"everpage/pageapi/overlay"
	"everpage/wal"
	"everpage/wal/live"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file makes the nodes the disk of the WAL, for a directory of "everpage primary".

const (
	// WAL that the server writes without a flush is looked for at short intervals while there is some, and otherwise at long ones.
	aheadSoon  = 2 * time.Millisecond
	aheadLater = 100 * time.Millisecond

	trimEvery = time.Second
)

// walDisk implements fusefs.WALDisk.
type walDisk struct {
	Options
	dir   *overlay.Dir
	wal   *directoryWAL
	first pg.LSN // the end of the WAL when it was mounted

	// The sender begins with the server, so that one that cannot start completes no take-over.
	sender func() *walsender.Sender
	begun  chan struct{}

	keeper *keeper
	isOpen atomic.Bool // Open has succeeded

	mu   sync.Mutex
	kept []uint64 // the numbers of the segments that the server has removed, in order
}

func openWALDisk(o Options, dir *overlay.Dir) (*walDisk, error) {
	log, err := openDirectoryWAL(o.Overlay, o.Mountpoint)
	if err != nil {
		return nil, err
	}
	w := &walDisk{Options: o, dir: dir, wal: log, begun: make(chan struct{})}
	w.first, err = log.FlushAll()
	if err == nil {
		err = w.findKept()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("could not read pg_wal: %w", err), log.close())
	}
	w.keeper, err = newKeeper(o, w)
	if err != nil {
		return nil, errors.Join(err, log.close())
	}
	w.sender = sync.OnceValue(w.newSender)
	return w, nil
}

func (w *walDisk) newSender() *walsender.Sender {
	defer close(w.begun)
	server := &ownServer{Options: w.Options, wal: w.wal}
	options := w.wal.senderOptions(w.Client, w.Log)
	options.OverriddenWALLevel = readOverriddenWALLevel(w.Mountpoint)
	options.Answer = func(ctx context.Context, question json.RawMessage) (json.RawMessage, error) {
		return inquiry.Answer(ctx, server, question)
	}
	return walsender.New(options)
}

// Open implements fusefs.WALDisk. The server takes the WAL that it finds for flushed, and shows its commits to clients. It
// also relies on the kept files that it finds.
func (w *walDisk) Open(ctx context.Context) error {
	if w.isOpen.Load() {
		return nil
	}
	if err := w.sender().Await(ctx, w.first); err != nil {
		return err
	}
	if err := w.keeper.begin(ctx); err != nil {
		return err
	}
	w.isOpen.Store(true)
	return nil
}

// Flush implements fusefs.WALDisk.
func (w *walDisk) Flush(ctx context.Context, name string, check func() error) error {
	segment, err := wal.ParseSegmentName(name, w.wal.size)
	if err != nil {
		return err
	}
	if segment.Timeline != w.wal.history.Timeline {
		return fmt.Errorf("the nodes follow this directory only on timeline %d", w.wal.history.Timeline)
	}
	end, err := w.wal.Flush(segment.Number)
	if err != nil {
		return err
	}
	sender := w.sender()
	sender.Offer(end)
	if err := check(); err != nil {
		return err
	}
	return sender.Await(ctx, end)
}

// run sends the WAL until ctx ends.
func (w *walDisk) run(ctx context.Context) {
	defer w.wal.close()
	var working sync.WaitGroup
	defer working.Wait()
	select {
	case <-ctx.Done():
		_ = w.sender().Run(ctx) // so that an Open fails
		return
	case <-w.begun:
	}
	working.Go(func() { w.sendAhead(ctx) })
	working.Go(func() { w.keeper.run(ctx) })
	working.Go(func() {
		for retry.Sleep(ctx, retry.UntilTick(trimEvery)) == nil {
			w.trim()
		}
	})
	_ = w.sender().Run(ctx) // the next flush fails with it
}

// sendAhead offers what the server has written but not flushed, as in a bulk load, so that the flush has less to wait for.
func (w *walDisk) sendAhead(ctx context.Context) {
	for pause := aheadLater; retry.Sleep(ctx, pause) == nil; {
		before := w.wal.End()
		end := w.wal.Advance()
		w.sender().Offer(end)
		pause = min(2*pause, aheadLater)
		if end-before > 2*pg.BlockSize {
			pause = aheadSoon
		}
	}
}

// Remove implements fusefs.WALDisk. A majority is not the archive: if all nodes are lost, this directory alone has the WAL that
// the object store lacks.
func (w *walDisk) Remove(name string) error {
	file := path.Join("pg_wal", name)
	segment, err := wal.ParseSegmentName(name, w.wal.size)
	if err != nil || segment.Timeline != w.wal.history.Timeline || w.isArchived(segment.Number) {
		return w.dir.Remove(file)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.dir.Rename(file, file+live.KeptSuffix, true); err != nil {
		return err
	}
	at, _ := slices.BinarySearch(w.kept, segment.Number)
	w.kept = slices.Insert(w.kept, at, segment.Number)
	return nil
}

// isArchived is false for the segment with the last archived byte, which recovered nodes compare with their own.
func (w *walDisk) isArchived(segment uint64) bool {
	return w.wal.size.Start(segment+1) < w.sender().Archived()
}

func (w *walDisk) findKept() error {
	names, err := w.dir.ReadDir("pg_wal")
	if err != nil {
		return err
	}
	for _, n := range names {
		name, isKept := strings.CutSuffix(n.Name, live.KeptSuffix)
		if segment, err := wal.ParseSegmentName(name, w.wal.size); isKept && err == nil {
			w.kept = append(w.kept, segment.Number)
		}
	}
	slices.Sort(w.kept)
	return nil
}

// trim deletes the kept segments that are archived, or exceed the limit.
func (w *walDisk) trim() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.kept) == 0 {
		return
	}
	most := w.mostKept()
	for len(w.kept) > 0 && (w.isArchived(w.kept[0]) || len(w.kept) > most) {
		name := wal.Segment{Timeline: w.wal.history.Timeline, Number: w.kept[0]}.Name(w.wal.size)
		if !w.isArchived(w.kept[0]) {
			w.Log.Warn("removing WAL that is not archived yet; only the nodes have it", "segment", name)
		}
		if err := w.dir.Remove(path.Join("pg_wal", name+live.KeptSuffix)); err != nil {
			w.Log.Warn("could not remove a WAL segment", "segment", name, "error", err)
		}
		w.kept = w.kept[1:]
	}
}

// mostKept returns how many segments may be kept. w.mu is held.
func (w *walDisk) mostKept() int {
	limit, _ := w.dir.Limit()                      // the budget reports an error
	free, _, _ := w.dir.Free(pg.DefaultTablespace) // 0 if the disk fails
	size := int64(w.wal.size)
	return int(RetainedWAL(max(limit, w.Origin.Limit), free+int64(len(w.kept))*size) / size)
}

// RetainedWAL returns how much WAL a primary may retain for the archive or for a slot, given its limit and the free space of its
// file system. That is at least the limit, so that a load is slowed down before any is given up.
func RetainedWAL(limit, free int64) int64 { return max(limit, min(4*limit, free/2)) }
