package follow

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"everpage/backup/archive"
	"everpage/chunk"
	"everpage/chunk/ingest"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// This file reports and repairs records that redo cannot handle. Such a record never stops ingest. Its pages store it
// (see redo.Contain), so a release that supports it can reconstruct them. Its other effects are recovered by replaying
// the WAL into a lineage that forks just before the record and becomes main.
//
// unredone.mu is a leaf lock.

// UnredoneType counts the records of one type that could not be redone since the node was started.
type UnredoneType struct {
	Name   string // as pg_waldump prints it
	Count  uint64
	First  pg.LSN
	Reason string // of the first one
	Custom bool   // from an extension's resource manager, which no release will support
}

// unredone counts records by type.
type unredone struct {
	mu    sync.Mutex
	types map[string]*UnredoneType
	log   *slog.Logger

	sampling sync.WaitGroup // the goroutines of sample
}

func (u *unredone) add(rec *wal.Record, ch *redo.Changes) {
	u.count(UnredoneType{
		Name: rec.Rmgr.String() + "/" + redo.RecordName(rec.Major, rec.Rmgr, rec.Info), First: rec.Start, Reason: ch.Unredone.Error(), Custom: rec.Rmgr >= wal.FirstCustomRmgr,
	})
}

func (u *unredone) count(first UnredoneType) {
	u.mu.Lock()
	defer u.mu.Unlock()
	t := u.types[first.Name]
	if t == nil {
		t = &first
		u.types[t.Name] = t
		u.log.Warn(t.String())
	}
	t.Count++
}

// String describes the effect of these records and the remedy.
func (t *UnredoneType) String() string {
	if t.Custom {
		return fmt.Sprintf("records of type %s belong to an extension; the first is at %s. "+
			"Pages that they changed cannot be read until another record replaces them; other pages are not affected", t.Name, t.First)
	}
	return fmt.Sprintf("records of type %s cannot be redone; the first is at %s: %s. "+
		"Data that they changed cannot be read until a newer release of Everpage repairs it; other data is not affected", t.Name, t.First, t.Reason)
}

// Unredone lists the types of record that could not be redone since the node was started.
func (f *Follower) Unredone() []UnredoneType { return f.ingester.unredone.list() }

func (u *unredone) list() (list []UnredoneType) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(u.types)) {
		list = append(list, *u.types[name])
	}
	return list
}

// warnings describes the data that such records make unreadable, including records ingested before the node started.
func (u *unredone) warnings(p *chunk.Progress) (list []string) {
	if p.Unproven != 0 {
		list = append(list, fmt.Sprintf("history cannot be read from %s on: %s", p.Unproven, p.UnprovenReason))
	}
	for _, t := range u.list() {
		list = append(list, t.String())
	}
	first := p.Unredone
	if first == nil {
		return list
	}
	text := fmt.Sprintf("changes to data other than pages are unknown from %s on, so history cannot be restored from there on: %s", first.Metadata, first.Reason)
	if first.Metadata == 0 {
		text = fmt.Sprintf("the sizes of some relations are unknown from %s on: %s", first.Start, first.Reason)
	}
	if _, held := p.RereadFrom(); held {
		return append(list, text+". A newer release of Everpage can repair this; WAL and history from that LSN on are retained until then")
	}
	return append(list, text+". The record is too old to be repaired: "+
		`run "everpage attach CONNINFO --new-history" to start a new history with a base backup; the current history is kept`)
}

// sample returns a callback that reads a few pages of each new record type in the background, because redo can fail
// only when a page is reconstructed.
func (u *unredone) sample(ctx context.Context, store *chunk.Store, branch uint32) func([]ingest.Sample) {
	return func(list []ingest.Sample) {
		u.sampling.Go(func() {
			page := make(pg.Page, pg.BlockSize)
			for _, s := range list {
				var damage *chunk.DamagedError
				if err := store.Page(ctx, branch, s.Key, s.LSN, page); errors.As(err, &damage) && damage.Err != nil && damage.LSN == s.LSN {
					u.count(UnredoneType{Name: s.Record, First: damage.LSN, Reason: damage.Err.Error()})
				}
			}
		})
	}
}

// Reread makes the cluster replay main's WAL from the start of a record that an older release could not redo.
func (f *Follower) Reread(ctx context.Context, from pg.LSN) error {
	s := f.cluster.State()
	main := s.Branch(0)
	if main == nil {
		return StateErrorf("the cluster has no history")
	}
	st, err := f.control.view().of(s, main)
	if err != nil {
		return err
	}
	st.Fork = from
	if err := f.spools.fetchSegments(ctx, st); err != nil {
		return fmt.Errorf("could not replay WAL from %s on: %w", from, err)
	}
	number, err := cluster.ProposeFor[uint32](ctx, f.cluster, &command.ForkBranch{
		Parent: main.Number, Fork: from, Timeline: main.Timeline, History: main.History,
		Succession: command.Succession{Epoch: s.TakeOvers.Epoch},
	})
	if err != nil {
		return err
	}
	f.log.Info("replaying WAL: this release can redo records that were skipped", "from", from, "branch", number)
	return f.control.refresh(f.cluster.State())
}

// fetched is the suffix of a downloaded segment that is not part of the spool yet.
const fetched = ".fetched"

// fetchSegments extends the spool backward to st.Fork, from the archive or a peer.
func (x *spools) fetchSegments(ctx context.Context, st target) error {
	size := wal.SegmentSize(st.WALSegmentSize)
	have, _, err := wal.ListDir(st.spool(x.opt.Spool), size)
	if err != nil {
		return err
	}
	have = slices.DeleteFunc(have, func(g wal.Segment) bool { return g.Timeline != st.Timeline || g.Partial })
	if len(have) == 0 {
		return errors.New("the WAL spool is empty")
	}
	from := size.Number(st.Fork)
	end := slices.MinFunc(have, func(a, b wal.Segment) int { return int(int64(a.Number) - int64(b.Number)) }).Number
	if from >= end {
		return nil
	}
	path := func(n uint64) string {
		return filepath.Join(st.spool(x.opt.Spool), wal.Segment{Timeline: st.Timeline, Number: n}.Name(size))
	}
	src, done, err := x.oldWAL(ctx, st, size.Start(from), size.Start(end))
	if err != nil {
		return err
	}
	defer done()
	buf := make([]byte, size)
	for n := from; n < end; n++ {
		if err := readFull(src, buf, size.Start(n)); err != nil {
			return fmt.Errorf("segment %s: %w", wal.Segment{Timeline: st.Timeline, Number: n}.Name(size), err)
		}
		if err := disk.Replace(path(n)+fetched, buf); err != nil {
			return err
		}
	}
	for n := end; n > from; n-- { // newest first, so that the spool never has a gap
		if err := errors.Join(os.Rename(path(n-1)+fetched, path(n-1)), disk.Sync(st.spool(x.opt.Spool))); err != nil {
			return err
		}
	}
	return nil
}

// oldWAL reads WAL that the spool no longer has.
func (x *spools) oldWAL(ctx context.Context, st target, from, to pg.LSN) (wal.Source, func(), error) {
	var errs []error
	if x.opt.Objects != nil {
		inv, err := archive.List(ctx, x.opt.Objects, st.archiveID())
		if err == nil && inv.End(st.History, from) >= to {
			src := archive.NewSource(ctx, x.opt.Objects, inv, st.History, x.opt.Pack)
			return src, src.Close, nil
		}
		errs = append(errs, err, errors.New("the copy in the object store is incomplete"))
	}
	src, done, err := x.openOnPeer(ctx, st.Branch, st.Timeline, from, to)
	if err != nil {
		return nil, nil, errors.Join(append(errs, err)...)
	}
	return src, done, nil
}
