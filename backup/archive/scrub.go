package archive

import (
	"context"
	"errors"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	"everpage/backup/internal/objectname"
	"everpage/backup/store"
	"everpage/wal"
	"everpage/wal/pg"
)

// Damage is an object that is unreadable or does not match its name.
type Damage struct {
	Name string
	Err  error
}

// Scrub verifies every object of an inventory against its checksums and name. An error comes from the store or ctx, and
// means that the scrub did not finish.
func (inv *Inventory) Scrub(ctx context.Context, s store.Store) ([]Damage, error) {
	var objects []object
	for _, l := range inv.segments {
		objects = append(objects, l...)
	}
	slices.SortFunc(objects, func(a, b object) int { return strings.Compare(a.name, b.name) })
	var found []Damage
	var gone []object
	for _, o := range objects {
		err := read(ctx, io.Discard, s, inv.ID, o)
		if errors.Is(err, store.ErrNotExist) {
			gone = append(gone, o)
			continue
		}
		if err != nil && store.Temporary(err) && !errors.Is(err, store.ErrTruncated) {
			return found, err
		}
		if err != nil {
			found = append(found, Damage{o.name, err})
		}
	}
	if len(gone) > 0 {
		lost, err := inv.lost(ctx, s, gone)
		if found = append(found, lost...); err != nil {
			return found, err
		}
	}
	for tli := range inv.histories {
		name := inv.ID.historyName(tli)
		b, err := store.ReadAll(ctx, s, name, 0, -1)
		if err != nil && store.Temporary(err) {
			return found, err
		}
		if err == nil {
			_, err = wal.ParseHistory(tli, b)
		}
		if err != nil {
			found = append(found, Damage{name, err})
		}
	}
	return found, nil
}

// lost judges objects that went while others were read. Pieces go when their segment is whole, and what lies before all the rest was collected.
func (inv *Inventory) lost(ctx context.Context, s store.Store, gone []object) (found []Damage, err error) {
	now, err := List(ctx, s, inv.ID)
	if err != nil {
		return nil, err
	}
	seen := map[string]bool{}
	for _, o := range gone {
		if now.beginsBehind(o) {
			continue
		}
		k := key{o.timeline, o.number}
		if !now.covers(k, o) {
			found = append(found, Damage{o.name, &store.Error{Op: "get", Name: o.name, Kind: store.ErrNotExist}})
			continue
		}
		for _, n := range now.segments[k] {
			if seen[n.name] || slices.ContainsFunc(inv.segments[k], func(old object) bool { return old.name == n.name }) {
				continue
			}
			seen[n.name] = true
			if err := read(ctx, io.Discard, s, inv.ID, n); err != nil {
				if store.Temporary(err) && !errors.Is(err, store.ErrTruncated) {
					return found, err
				}
				found = append(found, Damage{n.name, err})
			}
		}
	}
	return found, nil
}

// beginsBehind tells whether all WAL of an object's timeline, or of all of them where there is none of it, begins behind the object.
func (inv *Inventory) beginsBehind(o object) bool {
	timelines := []pg.TimelineID{o.timeline}
	if _, ok := inv.First(o.timeline); !ok {
		timelines = inv.Timelines()
	}
	any := false
	for _, tli := range timelines {
		if first, ok := inv.First(tli); ok {
			if first < o.end(inv.ID.SegmentSize) {
				return false
			}
			any = true
		}
	}
	return any
}

// covers tells whether there is all of an object's WAL in other objects.
func (inv *Inventory) covers(k key, o object) bool {
	at, end := o.from, o.to
	if o.whole() {
		end = uint32(inv.ID.SegmentSize)
	}
	for _, p := range inv.segments[k] {
		if p.whole() {
			return true
		}
		if p.from <= at {
			at = max(at, p.to)
		}
	}
	return at >= end
}

// Before lists obsolete pieces and the objects of segments that precede the one containing lsn-1, if they predate
// older. That segment is kept even if it ends at lsn, because a node that resumes there compares its last page to
// verify the primary. Each timeline has an LSN of its own.
//
// An obsolete piece counts as being as old as its whole
// segment, because a copy that began earlier may lack that. Obsolete pieces come first: deleting in this order leaves no gap.
func Before(ctx context.Context, s store.Store, id ID, lsn func(pg.TimelineID) pg.LSN, older time.Time) (list []store.Info, err error) {
	var obsolete, expired []store.Info
	completed := map[key]time.Time{} // a segment is listed before its pieces
	err = s.List(ctx, id.dir(), func(i store.Info) error {
		o, ok := id.parse(i.Name)
		if !ok {
			return nil
		}
		k := key{o.timeline, o.number}
		if since, isObsolete := completed[k]; isObsolete {
			if since.Before(older) {
				obsolete = append(obsolete, i)
			}
			return nil
		}
		if o.whole() {
			completed[k] = i.Modified
		}
		if o.end(id.SegmentSize) <= id.SegmentSize.Floor(max(lsn(o.timeline), 1)-1) && i.Modified.Before(older) {
			expired = append(expired, i)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return append(obsolete, expired...), nil
}

// Others lists the objects that predate older and belong to none of the known histories. Every archiver gives history
// files the same names, so they stay in a directory that has files of another program.
func Others(ctx context.Context, s store.Store, known []ID, older time.Time) (list []store.Info, err error) {
	shared := map[string]bool{} // the directories below dir that have such files
	err = s.List(ctx, dir, func(i store.Info) error {
		if !objectname.Deletable(i.Name) {
			system, _, _ := strings.Cut(strings.TrimPrefix(i.Name, dir), "/")
			shared[dir+system] = true
			return nil
		}
		if i.Modified.Before(older) && !slices.ContainsFunc(known, func(id ID) bool { return strings.HasPrefix(i.Name, id.dir()) }) {
			list = append(list, i)
		}
		return nil
	})
	return slices.DeleteFunc(list, func(i store.Info) bool { return shared[path.Dir(i.Name)] }), err
}
