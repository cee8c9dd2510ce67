package follow

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/host"
	"everpage/wal"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// This file opens, locates and deletes spools. A spool must reach the page store's durable LSN or it fails to open,
// unless the local lineage started at that LSN.
//
// spools.mu is a leaf lock that guards only the map, so a spool may be closed while a reader still holds it.

// spools opens the spools of a source, and lists the open ones for readers.
type spools struct {
	env
	mu sync.Mutex
	by map[uint32]*wal.Spool // by lineage; a nil entry means that the spool could not be opened
}

// get returns the open spool of a lineage, or nil. tried is also true if opening it has failed.
func (x *spools) get(branch uint32) (spool *wal.Spool, tried bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	spool, tried = x.by[branch]
	return spool, tried
}

// open opens and shares the spool of a lineage. The caller closes it.
func (x *spools) open(st target, pending *pendingImport) (*lineageWAL, error) {
	opts := wal.SpoolOptions{
		FS: x.opt.SpoolFS, Dir: st.spool(x.opt.Spool), SegmentSize: wal.SegmentSize(st.WALSegmentSize), Major: st.Major, SystemID: st.SystemIdentifier,
		History: st.History, Reserve: x.opt.SpoolReserve,
	}
	var start pg.LSN
	if pending != nil {
		start = pending.start
	} else {
		durable, _ := x.store.Durable(st.Branch)
		start = max(durable.Resume, st.Begin)
		opts.From, opts.AtLeast = start, start
		if x.copied(st.Branch, durable.Resume) {
			opts.From, opts.AtLeast = 0, 0
		}
		opts.AtLeast = max(opts.AtLeast, x.ingestedByParent(st))
	}
	spool, err := wal.OpenSpool(opts)
	if err != nil {
		return nil, err
	}
	w := &lineageWAL{env: x.env, st: st, spool: spool, first: opts.SegmentSize.Floor(start)}
	if st.Parent != 0 && start == st.Fork && spool.Written() == 0 {
		if err := w.seed(); err != nil {
			x.log.Info("fetching the first segment of the new timeline from the primary", "timeline", st.Timeline, "reason", err)
		}
		if err := spool.Err(); err != nil {
			return nil, errors.Join(err, spool.Close())
		}
	}
	w.unshare = x.share(st.Branch, spool)
	return w, nil
}

// ingestedByParent returns the LSN up to which the parent has durably ingested the WAL that a lineage replays, or 0 if
// the lineage is not a replay.
func (x *spools) ingestedByParent(st target) pg.LSN {
	parent := x.cluster.State().Branch(st.Parent)
	if st.Parent == 0 || parent == nil || parent.Timeline != st.Timeline {
		return 0
	}
	durable, ok := x.store.Durable(st.Parent)
	if !ok || x.copied(st.Parent, durable.Resume) {
		return 0
	}
	return durable.Resume
}

// removeTimeline deletes the spooled segments of a lineage's own timeline.
func removeTimeline(dir string, st target) error {
	segments, _, err := wal.ListDir(dir, wal.SegmentSize(st.WALSegmentSize))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	removed := false
	for _, g := range segments {
		if g.Timeline == st.Timeline {
			if err := os.Remove(filepath.Join(dir, g.Name(wal.SegmentSize(st.WALSegmentSize)))); err != nil {
				return err
			}
			removed = true
		}
	}
	if !removed {
		return nil
	}
	return disk.Sync(dir)
}

// share makes a spool available to get until end is called.
func (x *spools) share(branch uint32, spool *wal.Spool) (end func()) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.by[branch] = spool
	return func() {
		x.mu.Lock()
		defer x.mu.Unlock()
		delete(x.by, branch)
	}
}

// ranges returns the extent of this node's WAL for each imported lineage that it has.
func (x *spools) ranges(s *cluster.State) (ends []host.WALRange, _ error) {
	spooled, err := tails(s, 0)
	if err != nil {
		return nil, err
	}
	for _, b := range s.Branches {
		if _, here := x.store.Progress(b.Number); !here || !b.Imported {
			continue
		}
		spool, tried := x.get(b.Number)
		e := host.WALRange{Branch: b.Number, End: positionsOf(x.store, b.Number, spool).Durable()}
		if spool != nil {
			e.First = spool.First()
		} else if !tried && slices.ContainsFunc(spooled, func(t tail) bool { return t.Branch == b.Number }) {
			return nil, fmt.Errorf("its WAL of lineage %d is not open, so it cannot be compared with that of the other hosts", b.Number)
		}
		ends = append(ends, e)
	}
	return ends, nil
}

// placePrefix is the name prefix of the spool's subdirectory for each history. The first history uses the spool
// directory itself.
const placePrefix = "history-"

// spool returns the spool directory of the target's history.
func (s target) spool(dir string) string { return SpoolDir(dir, s.Place) }

// SpoolDir returns the spool directory of the history with the given fsm.System.Place.
func SpoolDir(spool string, place uint32) string {
	if place == 0 {
		return spool
	}
	return filepath.Join(spool, placePrefix+strconv.FormatUint(uint64(place), 10))
}

// dropSpools removes the WAL of histories that the cluster no longer has.
func dropSpools(spool string, s *cluster.State) error {
	if len(s.Branches) == 0 {
		return os.RemoveAll(spool)
	}
	if !s.Follow.Several {
		return nil
	}
	entries, err := os.ReadDir(spool)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	var errs []error
	for _, e := range entries {
		place := uint64(0)
		if number, ok := strings.CutPrefix(e.Name(), placePrefix); ok {
			var err error
			if place, err = strconv.ParseUint(number, 10, 32); err != nil {
				continue
			}
		}
		if !slices.ContainsFunc(s.Branches, func(b fsm.Branch) bool { return b.System != nil && b.System.Place == uint32(place) }) {
			errs = append(errs, os.RemoveAll(filepath.Join(spool, e.Name())))
		}
	}
	return errors.Join(append(errs, err)...)
}

// spoolStart is an entry of copiedFile: the LSN from which this node has the WAL of a lineage that was forked locally
// or recovered. For a lineage copied from a peer, the page store records that LSN atomically with the copy.
type spoolStart struct {
	Branch uint32 `json:"branch"`
	At     pg.LSN `json:"at"`
}

const copiedFile = "copied.json"

func readCopied(dir string) (list []spoolStart) {
	b, err := os.ReadFile(filepath.Join(dir, copiedFile))
	if err == nil {
		err = json.Unmarshal(b, &list)
	}
	if err != nil {
		return nil
	}
	return list
}

// MarkCopy records in a source's directory that the node has a lineage's WAL only from an LSN on.
func MarkCopy(dir string, branch uint32, at pg.LSN) error {
	list := slices.DeleteFunc(readCopied(dir), func(x spoolStart) bool { return x.Branch == branch })
	b, err := json.Marshal(append(list, spoolStart{branch, at}))
	if err != nil {
		return err
	}
	return disk.Replace(filepath.Join(dir, copiedFile), b)
}

// copied reports whether the local copy of a lineage started at an LSN, in which case the spool need not have earlier
// WAL.
func (e env) copied(branch uint32, at pg.LSN) bool {
	if p, ok := e.store.Progress(branch); ok && p.Copied != 0 && p.Copied == at {
		return true
	}
	return slices.Contains(readCopied(e.opt.Data), spoolStart{branch, at})
}
