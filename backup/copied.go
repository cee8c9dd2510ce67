package backup

// This file has the roots of a copy: a second store that "everpage backup copy" keeps up to date. They say what the
// original's roots say, but have their own numbers, since the original may start counting again. Their epoch is 0, so any
// root of a cluster that was recovered from the copy supersedes them.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"everpage/backup/archive"
	"everpage/backup/internal/objectname"
	"everpage/backup/store"
	"everpage/wal/pg"
)

// CopiedWAL says how far a timeline was archived when a root was copied. More WAL is from an unfinished update.
type CopiedWAL struct {
	Archive  archive.ID
	Timeline pg.TimelineID
	End      pg.LSN
}

// IsCopy reports whether a stored root is that of a copy.
func (r *Root) IsCopy() bool { return r.Epoch == 0 && r.Counter > 0 }

// CopiedEnd returns the LSN up to which the archived WAL of a timeline belongs to the backup. Only a copy has a limit.
func (r *Root) CopiedEnd(id archive.ID, tli pg.TimelineID) pg.LSN {
	if !r.IsCopy() {
		return ^pg.LSN(0)
	}
	for _, w := range r.Copied {
		if w.Archive == id && w.Timeline == tli {
			return w.End
		}
	}
	return 0
}

// CopyTime returns the time after which a copy lacks what its original has received, or zero for the root of a cluster.
// s is the store of the root's source.
func (r *Root) CopyTime(ctx context.Context, s store.Store) (time.Time, error) {
	if !r.IsCopy() || !r.CopiedAt.IsZero() {
		return r.CopiedAt, nil
	}
	info, err := s.Stat(ctx, r.name())
	return info.Modified, err
}

// CurrentUntil returns the present time, or if the owner of a whole store has stopped, when it did so at the latest. A copy
// that begins afterwards is current until then.
func CurrentUntil(ctx context.Context, s store.Store) (time.Time, error) {
	now := time.Now().UTC()
	heartbeats, _, err := numberedHeartbeats(ctx, s)
	if err != nil || len(heartbeats) == 0 {
		return now, err
	}
	last, err := s.Stat(ctx, heartbeats[len(heartbeats)-1])
	if errors.Is(err, store.ErrNotExist) { // the next one has replaced it
		return now, nil
	}
	if err != nil {
		return time.Time{}, err
	}
	if stopped := last.Modified.Add(HeartbeatWatch); stopped.Before(now) {
		return stopped.UTC(), nil
	}
	return now, nil
}

// Archives lists the WAL archives of the root's histories.
func (r *Root) Archives() []archive.ID {
	ids := []archive.ID{r.SystemOf(r.Main).ID}
	for _, l := range r.Lines {
		if id := r.SystemOf(l.Branch).ID; !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return slices.DeleteFunc(ids, func(id archive.ID) bool { return id.SystemID == 0 || id.SegmentSize == 0 })
}

// StoredRoot is the newest intact root of a store, including the fields that this release does not know.
type StoredRoot struct {
	Root
	Skipped error  // why a newer root is unreadable; nil if there is none
	Last    uint64 // the counter of the newest root, intact or not

	fields map[string]json.RawMessage
}

// ReadStoredRoot returns nil if a store has no root.
func ReadStoredRoot(ctx context.Context, s store.Store) (*StoredRoot, error) {
	names, err := roots(ctx, s)
	if err != nil || len(names) == 0 {
		return nil, err
	}
	root, err := ReadRoot(ctx, s)
	if err != nil {
		return nil, err
	}
	stored := &StoredRoot{Root: *root, Last: root.Counter}
	if newest := names[len(names)-1]; newest > root.name() {
		stored.Skipped = &store.Error{Op: "get", Name: newest, Kind: store.ErrCorrupt}
		_, stored.Last, _ = parseRoot(newest)
	}
	b, err := store.ReadAll(ctx, s, root.name(), 0, -1)
	if err != nil {
		return nil, err
	}
	if err := openJSON(b, &stored.fields); err != nil {
		return nil, &store.Error{Op: "get", Name: root.name(), Kind: store.ErrCorrupt, Err: err}
	}
	return stored, nil
}

// CopyRootName returns the name of a copy's root.
func CopyRootName(counter uint64) string { return (&Root{Counter: counter}).name() }

// EncodeCopy returns the root as an object of a copy. Only changes to Format, Sources, Copied and CopiedAt count.
func (r *StoredRoot) EncodeCopy(counter uint64) ([]byte, error) {
	changed, err := json.Marshal(Root{Format: r.Format, Counter: counter, Sources: r.Sources, Copied: r.Copied, CopiedAt: r.CopiedAt})
	if err != nil {
		return nil, err
	}
	var own map[string]json.RawMessage
	if err := json.Unmarshal(changed, &own); err != nil {
		return nil, err
	}
	fields := maps.Clone(r.fields)
	for _, name := range []string{"Format", "Epoch", "Counter", "Sources", "Copied", "CopiedAt"} {
		fields[name] = own[name]
	}
	return sealJSON(fields)
}

// IsBackupObject reports whether a name is that of a root, a manifest, a layer or WAL, of any source.
func IsBackupObject(name string) bool {
	isIn := func(dir string) bool { return strings.Contains("/"+name, "/"+dir) }
	return objectname.Deletable(name) && slices.ContainsFunc([]string{rootDir, manifestsDir, layersDir, walDir}, isIn)
}

// ExpiredInCopy lists the objects of one source that neither its newest root nor its retention policy needs, whatever
// their age. Old roots come first.
func ExpiredInCopy(ctx context.Context, s store.Store) ([]string, error) {
	inv := &Inventory{Needed: map[string]bool{}, read: map[string]bool{}, WALFrom: map[uint32]pg.LSN{}}
	if err := inv.needRoot(ctx, s); err != nil {
		return nil, err
	}
	if inv.root == nil || !inv.root.IsCopy() {
		return nil, fmt.Errorf("%s has no root of a copy", s)
	}
	names, err := roots(ctx, s)
	if err != nil {
		return nil, err
	}
	expired := names[:max(0, slices.Index(names, inv.root.name())-keepRoots)]
	add := func(i store.Info) error {
		if !inv.Needed[i.Name] {
			expired = append(expired, i.Name)
		}
		return nil
	}
	if err := errors.Join(listDeletable(ctx, s, manifestsDir, add), listDeletable(ctx, s, layersDir, add)); err != nil {
		return nil, err
	}
	wal, err := inv.expiredWALOfRoot(ctx, s)
	for _, i := range wal {
		expired = append(expired, i.Name)
	}
	return expired, err
}

// expiredWALOfRoot is expiredWAL for all histories, going by the root alone.
func (inv *Inventory) expiredWALOfRoot(ctx context.Context, s store.Store) ([]store.Info, error) {
	root := inv.root
	anyAge := time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)
	expired, err := archive.Others(ctx, s, root.Archives(), anyAge)
	if err != nil {
		return nil, err
	}
	for _, id := range root.Archives() {
		w := WAL{ID: id, Keep: root.Keep.WAL, From: ^pg.LSN(0)}
		for _, l := range root.Lines {
			if root.SystemOf(l.Branch).ID == id {
				w.Branches = append(w.Branches, l.Branch)
			}
		}
		old, err := inv.expiredWAL(ctx, s, w, anyAge)
		if err != nil {
			return nil, err
		}
		expired = append(expired, old...)
	}
	return expired, nil
}
