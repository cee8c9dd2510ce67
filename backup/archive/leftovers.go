package archive

import (
	"context"
	"errors"
	"slices"
	"strings"

	"everpage/backup/store"
	"everpage/wal"
	"everpage/wal/pg"
)

// Leftovers repairs the objects that outlast their timeline's archiver: history files, which are never collected, and
// expired WAL, which waits for the next collection.
type Leftovers struct {
	Store    store.Store
	ID       ID
	Retained []wal.History // of the lineages that have not expired
	Expired  []wal.History // of the others
}

// Repair replaces or deletes an object if it is a corrupt leftover. It returns what it did, or "" for nothing.
func (l *Leftovers) Repair(ctx context.Context, name string) (string, error) {
	if o, ok := l.ID.parse(name); ok {
		return l.repairWAL(ctx, o)
	}
	if tli, err := wal.ParseHistoryName(strings.TrimPrefix(name, l.ID.dir())); err == nil {
		return l.repairHistory(ctx, tli)
	}
	return "", nil
}

func (l *Leftovers) repairWAL(ctx context.Context, o object) (string, error) {
	owns := func(h wal.History) bool { return h.Timeline == o.timeline }
	if slices.ContainsFunc(l.Retained, owns) || !slices.ContainsFunc(l.Expired, owns) {
		return "", nil
	}
	corrupt, err := isCorrupt(checkObject(ctx, l.Store, l.ID, o))
	if !corrupt {
		return "", err
	}
	return l.discard(ctx, o.name)
}

// repairHistory writes a corrupt history file again from that of a descendant. One that no lineage descends from is
// deleted, unless it describes archived WAL or the newest timeline: a recovery looks at those.
func (l *Leftovers) repairHistory(ctx context.Context, tli pg.TimelineID) (string, error) {
	name := l.ID.historyName(tli)
	_, err := CheckHistory(ctx, l.Store, l.ID, tli)
	corrupt, err := isCorrupt(err)
	if !corrupt {
		return "", err
	}
	known := slices.Concat(l.Retained, l.Expired)
	if i := slices.IndexFunc(known, func(h wal.History) bool { return h.Member(tli) }); i >= 0 {
		parents := slices.DeleteFunc(slices.Clone(known[i].Parents), func(e wal.HistoryEntry) bool { return e.Timeline >= tli })
		writer := New(Options{Store: l.Store, ID: l.ID, History: wal.History{Timeline: tli, Parents: parents}})
		if err := writer.putHistory(ctx); err != nil {
			return "", err
		}
		return name + " was uploaded again", nil
	}
	hasWAL, err := HasTimeline(ctx, l.Store, l.ID, tli)
	if err != nil {
		return "", err
	}
	if hasWAL || !slices.ContainsFunc(known, func(h wal.History) bool { return h.Timeline > tli }) {
		return "", nil
	}
	return l.discard(ctx, name)
}

func (l *Leftovers) discard(ctx context.Context, name string) (string, error) {
	if err := l.Store.Delete(ctx, name); err != nil {
		return "", err
	}
	return name + " had expired, and was deleted", nil
}

// isCorrupt interprets the result of an object's check. It returns an error only if the check itself failed.
func isCorrupt(checked error) (bool, error) {
	if store.IsDamage(checked) {
		return errors.Is(checked, store.ErrCorrupt), nil
	}
	return false, checked
}
