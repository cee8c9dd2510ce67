package backup

import (
	"testing"
	"time"

	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
)

// Pages wait for their time or their bytes. The metadata, the root and expired history do not wait for pages.
func TestSchedule(t *testing.T) {
	w, objects := newWorld(t, randtest.Seed(t)), storetest.NewMemory()
	u, r := w.uploader(objects, t.TempDir())
	archived, timeline, plain := pg.LSN(0), pg.TimelineID(2), u.opt.Root
	u.opt.Every, u.opt.Bytes, u.opt.Archived = time.Hour, 200_000, func(uint32) pg.LSN { return archived }
	u.opt.Root = func() (Root, bool) {
		root, ok := plain()
		root.NextTimeline = timeline
		return root, ok
	}
	// after does what Run does when some time has passed, and checks how far the layers go then.
	after := func(what string, d time.Duration, pages, metadata pg.LSN) {
		t.Helper()
		s := &u.schedule
		s.cutAt, s.roundAt, s.mergedAt = s.cutAt.Add(-d), s.roundAt.Add(-d), s.mergedAt.Add(-d)
		if s.look(); s.roundDue() {
			w.must(u.dueRound(t.Context()))
		}
		if p, m := u.shardsEnd(testBranch), r.Current(testBranch, placement.Metadata).LSN; p != pages || m != metadata {
			t.Fatalf("%s: the pages end at %s and the metadata at %s, want %s and %s", what, p, m, pages, metadata)
		}
	}
	w.grow(100)
	first := w.lsn
	after("a new branch", 0, first, 0)
	w.grow(100)
	archived, timeline = ^pg.LSN(0), 3
	after("a second later", time.Second, first, 0)
	after("a minute later", time.Minute, first, first)
	if root, err := ReadRoot(t.Context(), objects); err != nil || root.NextTimeline != timeline {
		t.Errorf("the root is %+v: %v", root, err)
	}
	stored := u.Status().LastLayer
	if after("another minute later", time.Minute, first, first); stored.IsZero() || !u.Status().LastLayer.Equal(stored) {
		t.Errorf("the last layer was uploaded at %s, but the status is %+v", stored, u.Status())
	}
	after("an hour later", time.Hour, w.lsn, w.lsn)
	w.grow(2000)
	after("after much WAL", 0, w.lsn, w.lsn)

	w.expire(w.lsn)
	after("idle", time.Minute, w.lsn, w.lsn)
	if m := w.manifests(u)[w.s.Shard(w.keys[0])]; m.Lo() != w.lsn {
		t.Errorf("the layers start at %s, the horizon is %s", m.Lo(), w.lsn)
	}
	u.schedule.roundAt, u.schedule.mergedAt = time.Time{}, time.Time{}
	if u.schedule.roundDue() {
		t.Error("a round is due although nothing has changed")
	}
}
