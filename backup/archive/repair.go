package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"everpage/backup/store"
	"everpage/wal"
	"everpage/wal/pg"
)

// Repairs is the outcome of Archiver.RepairWith.
type Repairs struct {
	Uploaded []Gap    // WAL that was uploaded again
	Damaged  []string // corrupt objects that the spool cannot replace
	Lost     []Gap    // WAL that a recovery needs, and that neither the archive nor the spool has
}

// Prover returns the result of check, which reads a suspected object, or an earlier one that still holds.
type Prover func(ctx context.Context, s store.Store, name string, check func() error) error

// RepairWith uploads again the WAL that has disappeared from the archive, and replaces those of the suspected objects that
// prove finds corrupt. A recovery starts at the LSN needed; older WAL is repaired only from where the archive begins. It
// may be called on any node, whether or not Run is running.
func (a *Archiver) RepairWith(ctx context.Context, spool Spool, needed pg.LSN, suspects []string, prove Prover) (r Repairs, err error) {
	id, tli := a.opt.ID, a.opt.History.Timeline
	status := a.Status() // before the listing, which must then reach its end
	if errors.Is(status.Err, ErrDiverged) || spool.Durable() == 0 {
		return r, nil
	}
	writer := New(a.opt) // its uploads do not count in the status
	if err := writer.putHistory(ctx); err != nil {
		return r, err
	}
	inv, err := list(ctx, a.opt.Store, id, id.timelineDir(tli))
	if err != nil {
		return r, err
	}
	from := id.SegmentSize.Floor(needed)
	if first, ok := inv.First(tli); ok {
		from = min(from, first)
	}
	to := min(max(status.End, needed, inv.Last(tli)), spool.Durable())
	for _, name := range suspects {
		if err := writer.replaceCorrupt(ctx, spool, inv, name, prove, &r); err != nil {
			return r, err
		}
	}
	size := pg.LSN(id.SegmentSize)
	for start := from; start < to; start += size {
		reached := start + pg.LSN(inv.reach(key{tli, id.SegmentSize.Number(start)}))
		missing := Gap{tli, reached, min(start+size, to)}
		switch {
		case missing.Begin >= missing.End:
		case start >= spool.First():
			if err := writer.put(ctx, spool.DurableWAL(), start, missing.End); err != nil {
				return r, err
			}
			r.Uploaded = append(r.Uploaded, missing)
		case start+size > needed:
			r.Lost = append(r.Lost, missing)
		}
	}
	r.Uploaded = mergeGaps(r.Uploaded)
	r.Lost = mergeGaps(r.Lost)
	return r, a.forgetClosedGaps(ctx)
}

// replaceCorrupt uploads an object of this timeline again if it is corrupt. If the spool lacks its WAL, the object stays
// in the store, and is only removed from inv.
func (a *Archiver) replaceCorrupt(ctx context.Context, spool Spool, inv *Inventory, name string, prove Prover, r *Repairs) error {
	id := a.opt.ID
	o, ok := id.parse(name)
	if !ok || o.timeline != a.opt.History.Timeline {
		return nil
	}
	err := prove(ctx, a.opt.Store, name, func() error { return checkObject(ctx, a.opt.Store, id, o) })
	if errors.Is(err, store.ErrNotExist) {
		return nil
	}
	if !errors.Is(err, store.ErrCorrupt) {
		return err
	}
	begin, end := o.begin(id.SegmentSize), o.end(id.SegmentSize)
	if begin < spool.First() || end > spool.Durable() {
		inv.remove(o)
		r.Damaged = append(r.Damaged, name)
		return nil
	}
	return assemble(a.opt.Dir, id, o.timeline, spool.DurableWAL(), begin, end, func(h head, body store.Body) error {
		// Objects cannot be overwritten. After a crash between these steps, the next repair finds the WAL missing.
		if err := a.opt.Store.Delete(ctx, name); err != nil {
			return err
		}
		if err := a.putObject(ctx, h, body); err != nil {
			return err
		}
		r.Uploaded = append(r.Uploaded, Gap{o.timeline, begin, end})
		return nil
	})
}

// forgetClosedGaps removes the gaps from the status that have been filled or have expired.
func (a *Archiver) forgetClosedGaps(ctx context.Context) error {
	if len(a.Status().Gaps) == 0 {
		return nil
	}
	tli := a.opt.History.Timeline
	inv, err := list(ctx, a.opt.Store, a.opt.ID, a.opt.ID.timelineDir(tli))
	if err != nil {
		return err
	}
	first, _ := inv.First(tli)
	closed := func(g Gap) bool { return inv.end(tli, max(g.Begin, first)) >= g.End }
	a.update(func(s *Status) { s.Gaps = slices.DeleteFunc(slices.Clone(s.Gaps), closed) })
	return nil
}

// ForgetGapsBefore removes the gaps from the status that a recovery from an LSN does not meet.
func (a *Archiver) ForgetGapsBefore(needed pg.LSN) {
	from := a.opt.ID.SegmentSize.Floor(max(needed, 1) - 1)
	covered := func(g Gap) bool { return g.End <= from }
	a.update(func(s *Status) { s.Gaps = slices.DeleteFunc(slices.Clone(s.Gaps), covered) })
}

// putHistory uploads the timeline's history file if it is missing or unreadable.
func (a *Archiver) putHistory(ctx context.Context) error {
	h, s := a.opt.History, a.opt.Store
	if len(h.Parents) == 0 {
		return nil
	}
	name := a.opt.ID.historyName(h.Timeline)
	err := s.Put(ctx, name, store.Bytes(h.Format()))
	if !errors.Is(err, store.ErrExists) {
		return err
	}
	stored, err := CheckHistory(ctx, s, a.opt.ID, h.Timeline)
	if store.IsDamage(err) {
		if err := s.Delete(ctx, name); err != nil {
			return err
		}
		return s.Put(ctx, name, store.Bytes(h.Format()))
	}
	if err != nil {
		return err
	}
	sameSwitch := func(x, y wal.HistoryEntry) bool { return x.Timeline == y.Timeline && x.Switch == y.Switch }
	if !slices.EqualFunc(stored.Parents, h.Parents, sameSwitch) {
		return fmt.Errorf("%w: history of timeline %d", ErrDiverged, h.Timeline)
	}
	return nil
}

// CheckHistory reads the history file of a timeline after the first. Its errors are those of store.CheckObject.
func CheckHistory(ctx context.Context, s store.Store, id ID, tli pg.TimelineID) (h wal.History, err error) {
	name := id.historyName(tli)
	err = store.CheckObject(ctx, s, name, 1, func() error {
		text, err := store.ReadAll(ctx, s, name, 0, -1)
		if err != nil {
			return err
		}
		if h, err = wal.ParseHistory(tli, text); err != nil {
			return &store.Error{Op: "get", Name: name, Kind: store.ErrCorrupt, Err: err}
		}
		return nil
	})
	return h, err
}

func checkObject(ctx context.Context, s store.Store, id ID, o object) error {
	return store.CheckObject(ctx, s, o.name, headSize, func() error { return read(ctx, io.Discard, s, id, o) })
}

func (inv *Inventory) remove(o object) {
	k := key{o.timeline, o.number}
	inv.segments[k] = slices.DeleteFunc(inv.segments[k], func(other object) bool { return other.name == o.name })
	if len(inv.segments[k]) == 0 {
		delete(inv.segments, k)
	}
}

// Last returns the end of a timeline's last object, whatever is missing before it, or 0 if there is none.
func (inv *Inventory) Last(tli pg.TimelineID) (last pg.LSN) {
	for k, objects := range inv.segments {
		if k.timeline != tli {
			continue
		}
		for _, o := range objects {
			last = max(last, o.end(inv.ID.SegmentSize))
		}
	}
	return last
}

// DeleteFrom deletes the objects of a timeline that begin at or after an LSN.
func DeleteFrom(ctx context.Context, s store.Store, id ID, tli pg.TimelineID, from pg.LSN) error {
	return s.List(ctx, id.timelineDir(tli), func(i store.Info) error {
		if o, ok := id.parse(i.Name); !ok || o.begin(id.SegmentSize) < from {
			return nil
		}
		return s.Delete(ctx, i.Name)
	})
}
