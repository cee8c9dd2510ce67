package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"everpage/backup/archive"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file appends to the spool of a lineage: for the receiver, and from the parent timeline, peers and the archive.
// These writers may overlap. The spool serializes them, and compares WAL that it already has instead of overwriting it.

// lineageWAL is the open spool of one lineage. It implements stream.Sink.
type lineageWAL struct {
	env
	st      target
	spool   *wal.Spool
	first   pg.LSN // where receiving starts if the spool is empty
	unshare func()
	pieces  atomic.Uint64 // received from peers
}

func (w *lineageWAL) close() {
	w.unshare()
	w.spool.Close()
}

// Resume syncs the spool, so that the position that it returns is durable.
func (w *lineageWAL) Resume(context.Context) (stream.Position, error) {
	durable, err := w.spool.Sync()
	if err != nil {
		return stream.Position{}, err
	}
	p := stream.Position{Timeline: w.st.History.Timeline, First: w.first, Next: w.first, History: w.st.History}
	if durable != 0 {
		p.First, p.Next = w.spool.First(), durable
	}
	return p, nil
}

func (w *lineageWAL) Append(at pg.LSN, p []byte) error { return w.appendFrom(notPeer, at, p) }

// appendFrom is the only way into the spool, so that the node keeps its promises.
func (w *lineageWAL) appendFrom(origin string, at pg.LSN, p []byte) error {
	w.promises.admit(w.st.Branch, origin)
	defer w.promises.release(origin)
	return w.spool.Append(at, p)
}

func (w *lineageWAL) Flush() (pg.LSN, error) { return w.spool.Sync() }

func (w *lineageWAL) Applied() pg.LSN { return w.applied(w.st.Branch) }

func (w *lineageWAL) ReadWAL(p []byte, at pg.LSN) error { return readFull(w.spool, p, at) }

// readFull fills p with the WAL that starts at an LSN.
func readFull(src wal.Source, p []byte, at pg.LSN) error {
	for len(p) > 0 {
		n, err := src.ReadWAL(p, at)
		if err != nil {
			return err
		}
		p, at = p[n:], at+pg.LSN(n)
	}
	return nil
}

// reader returns a reader of the durable WAL only, because the page store must never be ahead of the spool.
func (w *lineageWAL) reader() (*wal.Reader, error) {
	return wal.NewReader(w.spool.DurableWAL(), wal.ReaderOptions{
		SegmentSize: wal.SegmentSize(w.st.WALSegmentSize), Major: w.st.Major, SystemID: w.st.SystemIdentifier, History: &w.st.History, Growing: true,
	})
}

// seed copies the start of a new timeline's first segment from the parent into the empty spool. The new primary's WAL
// is then compared with it.
func (w *lineageWAL) seed() error {
	from := w.spool.SegmentSize().Floor(w.st.Fork)
	if from == w.st.Fork {
		return nil // the timeline starts at a segment boundary
	}
	b := w.cluster.State().Branch(w.st.Parent)
	if b == nil {
		return fmt.Errorf("lineage %d does not exist", w.st.Parent)
	}
	history, err := HistoryOf(b)
	if err != nil {
		return err
	}
	src, err := wal.OpenSpoolDir(w.st.spool(w.opt.Spool), w.spool.SegmentSize(), history)
	if err != nil {
		return err
	}
	defer src.Close()
	shared := make([]byte, w.st.Fork-from)
	if err := readFull(src, shared, from); err != nil {
		return err
	}
	if err := w.Append(from, shared); err != nil {
		return err
	}
	durable, err := w.spool.Sync()
	if err == nil && durable != w.st.Fork {
		// A switch point is the end of a record, so everything before it must be complete.
		err = fmt.Errorf("the WAL before the switch point %s is complete only up to %s", w.st.Fork, durable)
	}
	return err
}

// position returns the LSN from which the spool needs WAL.
func (w *lineageWAL) position() pg.LSN { return cmp.Or(w.spool.Durable(), w.first) }

var errPaused = errors.New("the stream of WAL is paused")

// copyFrom appends the WAL of one peer. If follow is not nil, it continues as the peer receives more. It calls follow
// whenever it has caught up, and returns errPaused if that says no.
func (w *lineageWAL) copyFrom(ctx context.Context, address string, follow func() bool) error {
	at, err := w.spool.Sync()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r, err := w.peers.WAL(ctx, address, w.st.Branch, w.spool.Timeline(), cmp.Or(at, w.first), follow != nil)
	if err != nil {
		return err
	}
	for {
		more, err := r.Next()
		if err != nil {
			return err
		}
		if !more {
			_, err := w.spool.Sync()
			return err
		}
		w.pieces.Add(1)
		if err := w.appendFrom(address, r.At, r.Bytes); err != nil {
			return fmt.Errorf("WAL of node %s: %w", address, err)
		}
		if r.At+pg.LSN(len(r.Bytes)) < r.Durable {
			continue
		}
		if _, err := w.spool.Sync(); err != nil {
			return err
		}
		if follow != nil && !follow() {
			return errPaused
		}
	}
}

// fillFromStore extends the spool from the WAL archive.
func (w *lineageWAL) fillFromStore(ctx context.Context) error {
	if w.opt.Objects == nil {
		return nil
	}
	at := w.position()
	inv, err := archive.List(ctx, w.opt.Objects, w.st.archiveID())
	if err != nil {
		return err
	}
	_, err = w.appendArchived(ctx, inv, at)
	return err
}

// appendArchived appends the intact WAL that an inventory has from an LSN on, and returns its end.
func (w *lineageWAL) appendArchived(ctx context.Context, inv *archive.Inventory, at pg.LSN) (pg.LSN, error) {
	download := archive.Download{Store: w.opt.Objects, Inventory: inv, Dir: w.opt.Pack}
	end, err := download.Copy(ctx, w.st.History, at, inv.End(w.st.History, at), w.Append)
	if err != nil {
		return end, err
	}
	_, err = w.spool.Sync()
	return end, err
}
