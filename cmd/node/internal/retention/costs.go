package retention

import (
	"cmp"
	"context"
	"slices"
	"time"

	"everpage/backup"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/clocks"
	"everpage/wal/pg"
)

// LayerCosts divides the bytes of the current layers by what they are kept for.
type LayerCosts struct {
	Pages    int64                // one version of each page, where the history starts
	History  int64                // the versions since
	Images   int64                // image layers
	Pins     int64                // versions for leases and forks
	Branches int64                // the layers of branches, and the versions at which they start
	Others   int64                // histories that are no longer attached
	Points   map[string]PointCost // by name

	HistoryRatio float64 // bytes of history for each byte of WAL; 0: unknown
}

// PointCost is what the versions take that stay for a kept point and for no later moment. They count as history until
// their shard's layers are merged.
type PointCost struct {
	Bytes int64
	Share float64 // of the branch's bytes, that of the shards which were merged
}

// CostsOf adds up manifests.
func CostsOf(s *cluster.State, manifests []*backup.Manifest) LayerCosts {
	c := LayerCosts{Points: map[string]PointCost{}}
	for _, b := range s.Named {
		for _, l := range b.Backup {
			c.Branches += l.Length
		}
	}
	branchBytes := map[uint32]float64{}
	for _, m := range manifests {
		if m.Shard != placement.Metadata {
			branchBytes[m.Branch] += float64(m.Bytes())
		}
	}
	// Each shard is merged by itself, so their histories start at different LSNs.
	type growth struct{ bytes, wal float64 }
	shards := map[placement.Shard]growth{}
	for _, m := range manifests {
		var image int64
		for _, l := range m.Images() {
			image += l.Length
		}
		if len(m.Layers) == 0 || !s.SameHistory(m.Branch, s.Main) {
			c.Others += m.Bytes() + image
			continue
		}
		base := m.Layers[0]
		history, rest := m.Bytes()-base.Length+m.Base.History, base.Length-m.Base.History
		for _, pin := range m.Base.Pins {
			if p, ok := payer(s, m.Branch, pin.LSN); ok {
				have := c.Points[p.Name]
				c.Points[p.Name] = PointCost{have.Bytes + pin.Bytes, have.Share + float64(m.Bytes())/max(branchBytes[m.Branch], 1)}
			} else if slices.ContainsFunc(s.Named, func(b *command.NamedBranch) bool { return b.Parent == m.Branch && b.Fork == pin.LSN }) {
				c.Branches += pin.Bytes
			} else {
				c.Pins += pin.Bytes
			}
			rest -= pin.Bytes
		}
		c.Pages, c.History, c.Images = c.Pages+rest, c.History+history, c.Images+image
		g := shards[m.Shard]
		shards[m.Shard] = growth{g.bytes + float64(history), g.wal + float64(m.Hi-min(m.Hi, cmp.Or(m.Base.From, base.Hi)))}
	}
	for _, g := range shards {
		if g.wal > 0 {
			c.HistoryRatio += g.bytes / g.wal
		}
	}
	return c
}

// payer returns the point that is charged for a pin: of several at the same LSN, one that is kept longest.
func payer(s *cluster.State, branch uint32, at pg.LSN) (command.Point, bool) {
	for _, kind := range []command.PointKind{command.Named, command.Monthly, command.Daily} {
		if i := slices.IndexFunc(s.Points, func(p command.Point) bool { return p.Branch == branch && p.LSN == at && p.Kind() == kind }); i >= 0 {
			return s.Points[i], true
		}
	}
	return command.Point{}, false
}

// ratePeriod covers a weekly cycle of load.
const ratePeriod = 7 * 24 * time.Hour

// RecentWAL returns how much WAL main has received recently, and in what time. That is a week, or less if the history
// is shorter, or 0 if it has no commit.
func (r *Retention) RecentWAL(s *cluster.State) (bytes uint64, in time.Duration, err error) {
	p, ok := r.store.Progress(s.Main)
	if !ok || p.Consistent == 0 {
		return 0, 0, nil
	}
	_, first, err := r.store.Neighbours(s.Main, r.store.Oldest(s.Main))
	if err != nil || first == nil {
		return 0, 0, err
	}
	now := time.Now()
	if age := now.Sub(first.Time.Time()); age < ratePeriod {
		return uint64(max(p.Readable, first.End) - first.End), max(age, 0), nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c, ok, err := clocks.CommitAfter(ctx, r.store, s.Main, pg.TimestampOf(now.Add(-ratePeriod)))
	if err != nil || !ok {
		return 0, ratePeriod, err
	}
	return uint64(max(p.Readable, c.Start) - c.Start), ratePeriod, nil
}
