package fromstore

import (
	"slices"
	"testing"
	"time"

	"everpage/backup"
	"everpage/pageapi"
	"everpage/wal"
	"everpage/wal/pg"
)

// Root n is written on day n, and its horizon is 100 n. Before root 5, the primary was restored to 450.
func TestChoiceOfAnEarlierRoot(t *testing.T) {
	const day = 24 * time.Hour
	noon := func(n int) time.Time { return time.Date(2025, 1, n, 12, 0, 0, 0, time.UTC) }
	var roots []*backup.Root
	for n := 6; n > 0; n-- {
		root := &backup.Root{Counter: uint64(n), Written: noon(n).Truncate(day), Retention: 2 * day, Main: 1, History: wal.History{Timeline: 1}}
		if n >= 5 {
			root.Main = 2
			root.History = wal.History{Timeline: 2, Parents: []wal.HistoryEntry{{Timeline: 1, Switch: 450}}}
		}
		if n <= 2 {
			root.Points = []backup.Point{{Name: "audit"}}
		}
		root.Lines = []backup.BranchRecord{{Branch: root.Main}}
		root.Horizons = map[uint32]pg.LSN{root.Main: pg.LSN(100 * n)}
		roots = append(roots, root)
	}
	anywhere := pageapi.Target{Anywhere: true}
	for name, c := range map[string]struct {
		choice rootChoice
		want   []uint64
	}{
		"an LSN":                        {rootChoice{target: pageapi.Target{LSN: 250}}, []uint64{2}},
		"an LSN of the new timeline":    {rootChoice{target: pageapi.Target{LSN: 470}}, nil},
		"that LSN on the old lineage":   {rootChoice{target: pageapi.Target{LSN: 470, Branch: 1}}, []uint64{4}},
		"a kept point":                  {rootChoice{target: pageapi.Target{Name: "audit"}}, []uint64{2}},
		"an unknown name":               {rootChoice{target: pageapi.Target{Name: "other"}}, nil},
		"a time":                        {rootChoice{target: anywhere, time: noon(1)}, []uint64{3, 2, 1}},
		"a time on today's main":        {rootChoice{time: noon(1)}, []uint64{5}},
		"a time on the day of the fork": {rootChoice{target: anywhere, time: noon(4)}, []uint64{5}},
	} {
		c.choice.newest = roots[0]
		for _, root := range roots[1:] {
			if c.choice.consider(root) {
				break
			}
		}
		var got []uint64
		for _, root := range c.choice.candidates() {
			got = append(got, root.Counter)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: the roots %v, want %v", name, got, c.want)
		}
	}
}

func TestRootFromBeforeAForkHasThePageHeaderAfterIt(t *testing.T) {
	const fork pg.LSN = 0x2000000
	earlier := &backup.Root{
		Main: 1, WALSegmentSize: wal.DefaultSegmentSize, Lines: []backup.BranchRecord{{Branch: 1}},
		History: wal.History{Timeline: 1},
	}
	newest := &backup.Root{
		Main: 2, WALSegmentSize: wal.DefaultSegmentSize,
		History: wal.History{Timeline: 2, Parents: []wal.HistoryEntry{{Timeline: 1, Switch: fork}}},
	}
	for at, want := range map[pg.LSN]bool{fork: true, fork + wal.LongPageHeaderSize: true, fork + 64: false} {
		choice := rootChoice{target: pageapi.Target{LSN: at}, newest: newest}
		if got := choice.hasLSN(earlier); got != want {
			t.Errorf("the earlier root has %s: %t", at, got)
		}
	}
}
