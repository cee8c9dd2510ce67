package backup

import (
	"testing"
	"time"

	"everpage/backup/archive"
	"everpage/cluster/placement"
	"everpage/wal"
	"everpage/wal/pg"
)

func TestWALIsNeededByTimeline(t *testing.T) {
	const segment = pg.LSN(wal.MinSegmentSize)
	// Lineage 2 forks at segment 10, and lineage 3, which is main, at segment 20. All LSNs below count segments.
	for _, c := range []struct {
		name     string
		layers   [3]pg.LSN // where the layers of each lineage end
		mainFrom pg.LSN
		change   func(*Root)
		want     [4]pg.LSN // by timeline
	}{
		{name: "two failovers", layers: [3]pg.LSN{10, 20, 30}, mainFrom: 30, want: [4]pg.LSN{10, 20, 30}},
		{name: "a restore in place", layers: [3]pg.LSN{10, 50, 30}, mainFrom: 30, want: [4]pg.LSN{10, 50, 30}},
		{name: "a parent's layers end before the fork", layers: [3]pg.LSN{8, 20, 30}, mainFrom: 30, want: [4]pg.LSN{8, 10, 20}},
		{name: "a record awaits a repair", layers: [3]pg.LSN{10, 20, 30}, mainFrom: 5, want: [4]pg.LSN{5, 5, 5}},
		{
			name: "main has no layers", layers: [3]pg.LSN{10, 50, 20}, mainFrom: 30, want: [4]pg.LSN{10, 20, 20},
			change: func(r *Root) { r.Branches = r.Branches[:2] },
		},
		{
			name: "a repair replays a timeline", layers: [3]pg.LSN{10, 25, 30}, mainFrom: 30, want: [4]pg.LSN{10, 30},
			change: func(r *Root) { r.Lines[2].Timeline = 2 },
		},
		{
			name: "an expired lineage", layers: [3]pg.LSN{10, 20, 30}, mainFrom: 30, want: [4]pg.LSN{^pg.LSN(0) / segment, 20, 30},
			change: func(r *Root) { r.Lines[0].Expired = true },
		},
		{
			name: "a removed lineage", layers: [3]pg.LSN{10, 20, 30}, mainFrom: 30, want: [4]pg.LSN{10, 20, ^pg.LSN(0) / segment, 30},
			change: func(r *Root) {
				r.Lines[1].ExpiredTimelines = []pg.TimelineID{3}
				r.Lines[2].Timeline = 4
			},
		},
		{
			name: "an older history", layers: [3]pg.LSN{10, 20, 30}, mainFrom: 10, want: [4]pg.LSN{10, 10, 10, 10},
			change: func(r *Root) { r.Main = 9 },
		},
	} {
		inv := &Inventory{root: &Root{Main: 3}, WALFrom: map[uint32]pg.LSN{}}
		for i, end := range c.layers {
			n := uint32(i + 1)
			inv.WALFrom[n] = end * segment
			inv.root.Lines = append(inv.root.Lines, BranchRecord{Branch: n, Parent: n - 1, Fork: pg.LSN(10*i) * segment, Timeline: n})
			inv.root.Branches = append(inv.root.Branches, BranchRoot{Branch: n, Manifests: []ManifestRoot{{Shard: placement.Metadata}}})
		}
		if c.change != nil {
			c.change(inv.root)
		}
		needed := inv.neededWAL(WAL{ID: archive.ID{SegmentSize: wal.MinSegmentSize}, Branches: []uint32{1, 2, 3}, From: c.mainFrom * segment})
		var got [4]pg.LSN
		for i := range got {
			got[i] = needed(pg.TimelineID(i+1)) / segment
		}
		if got != c.want {
			t.Errorf("%s: the timelines are needed from the segments %d, want %d", c.name, got, c.want)
		}
	}
}

func TestOnlyGapsInUnneededWALHaveExpired(t *testing.T) {
	const segment = pg.LSN(wal.MinSegmentSize)
	inv := &Inventory{WALFrom: map[uint32]pg.LSN{1: 10 * segment}}
	for _, c := range []struct {
		name      string
		end, from pg.LSN // of the gap and of the needed WAL, in segments
		keep      time.Duration
		want      bool
	}{
		{name: "layers cover it", end: 9, from: 10, want: true},
		{name: "a recovery reads its last page", end: 10, from: 10},
		{name: "the root lags behind the layers", end: 12, from: 20},
		{name: "a record awaits a repair", end: 9, from: 5},
		{name: "the policy keeps WAL", end: 9, from: 10, keep: time.Hour},
	} {
		w := WAL{ID: archive.ID{SegmentSize: wal.MinSegmentSize}, Branches: []uint32{1}, From: c.from * segment, Keep: c.keep}
		if got := inv.hasExpired(w, archive.Gap{Timeline: 1, Begin: segment, End: c.end * segment}); got != c.want {
			t.Errorf("%s: expired is %v, want %v", c.name, got, c.want)
		}
	}
}
