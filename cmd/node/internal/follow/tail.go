package follow

import (
	"context"
	"errors"
	"fmt"

	"everpage/backup/archive"
	"everpage/wal"
	"everpage/wal/pg"
)

// Tail is the WAL that a copy of a branch at an LSN goes on from: out of the spool, or else the object store.
func (f *Follower) Tail(ctx context.Context, branch uint32, at pg.LSN) (*wal.Tail, error) {
	s := f.cluster.State()
	b := s.Branch(branch)
	if b == nil {
		return nil, fmt.Errorf("lineage %d does not exist", branch)
	}
	history, err := HistoryOf(b)
	if err != nil {
		return nil, err
	}
	system := s.SystemOf(branch) // two histories may have the same LSNs and timelines
	id := archive.ID{SystemID: system.SystemIdentifier, SegmentSize: wal.SegmentSize(system.WALSegmentSize), Place: system.Place}
	opts := wal.ReaderOptions{SegmentSize: id.SegmentSize, Major: system.Major, SystemID: id.SystemID, History: &history}
	dir, err := wal.OpenDir(SpoolDir(f.opt.Spool, system.Place), id.SegmentSize, history)
	if err == nil {
		defer dir.Close()
		var t *wal.Tail
		if t, err = wal.ReadTail(dir, opts, at); err == nil {
			return t, nil
		}
	}
	if f.opt.Objects == nil {
		return nil, err
	}
	read := func(inv *archive.Inventory, err error) (*wal.Tail, error) {
		if err != nil {
			return nil, err
		}
		archived := archive.NewSource(ctx, f.opt.Objects, inv, history, f.opt.Pack)
		defer archived.Close()
		return wal.ReadTail(archived, opts, at)
	}
	t, archiveErr := read(archive.ListSegment(ctx, f.opt.Objects, id, history.TimelineAt(at), at))
	if archiveErr != nil { // the last record may begin in an earlier segment
		t, archiveErr = read(archive.List(ctx, f.opt.Objects, id))
	}
	if archiveErr != nil {
		return nil, errors.Join(err, archiveErr)
	}
	return t, nil
}
