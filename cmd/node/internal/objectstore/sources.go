package objectstore

import (
	"context"
	"errors"
	"fmt"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster"
	"everpage/cluster/fsm"
)

func recordOf(source fsm.SourceInfo) backup.SourceRecord {
	return backup.SourceRecord{Name: source.Name, ID: source.ID, Purging: source.Purging()}
}

// SourceKey names a source other than the default one in a data directory and in the object store.
func SourceKey(source fsm.SourceInfo) string { return recordOf(source).Key() }

// For is a named source's place in the same object store. It costs no request. Without an object store, b and the result are nil.
func (b *Backend) For(source fsm.SourceInfo) *Backend {
	if b == nil {
		return nil
	}
	dir := recordOf(source).Dir()
	gated := &gate{Store: store.Below(b.gate.Store, dir), readOnly: b.opt.ReadOnly, instance: b.gate.instance}
	return &Backend{shared: b.shared, Objects: store.Count(gated), gate: gated, dir: dir}
}

// alwaysRooted reports whether a source gets a root even while it has no branch. A recovery then knows that it exists,
// which other sources there are, and that a deleted history is gone.
func alwaysRooted(s *cluster.State) bool {
	return !s.Source.Purging() && (s.Source.ID != "" || len(s.Sources) > 0 || s.Follow.Several)
}

// describeSources adds to a root what a recovery must know of its source and, in that of the default source, of the others.
func describeSources(s *cluster.State, r *backup.Root) {
	r.Removed = s.Source.Removed > 0
	for _, source := range s.Sources {
		r.Sources = append(r.Sources, recordOf(source.SourceInfo))
	}
	if s.Source.ID == "" { // also for the sake of sources that a recovery has skipped
		r.NextBranch = s.NextBranch
	}
}

// Outline changes whenever a source needs a new root because a source was added, attached, detached, removed or deleted.
// It is empty in a cluster that has had only one history.
func Outline(s *cluster.State) string {
	if !alwaysRooted(s) {
		return ""
	}
	var r backup.Root
	describeSources(s, &r)
	return fmt.Sprint(s.Follow.HasPrimary(), s.Follow.Primary, len(s.Branches) > 0, r.Removed, r.Sources, r.NextBranch)
}

// checkFormat keeps a named source from making a backup while the newest root at the top of the store has the format
// of an older release. That release would recover the default source alone, without a warning.
func (b *Backend) checkFormat(ctx context.Context) error {
	if b.dir == "" || b.newFormat.Load() {
		return nil
	}
	switch root, err := backup.ReadRoot(ctx, b.whole); {
	case err == nil && root.Format < backup.PointsRoot:
		return errors.New("the cluster's leader has not recorded the source in the object store yet")
	case err != nil && store.Temporary(err) && !errors.Is(err, backup.ErrNoRoot):
		return err
	}
	b.newFormat.Store(true)
	return nil
}
