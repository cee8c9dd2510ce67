package lead

import (
	"context"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/wal/pg"
)

// mountClock counts the hours for which mounts hold history. An hour without new WAL does not count: it costs nothing,
// and a replica has no restartpoint to move to.
type mountClock struct {
	ticked time.Time
	ends   map[uint64]pg.LSN // of the history after each lease, at that time
}

// tick returns the leases whose held history has grown since the last tick.
func (c *mountClock) tick(s *cluster.State, readable func(branch uint32) pg.LSN) (grown []uint64) {
	ends := map[uint64]pg.LSN{}
	for _, l := range s.Leases {
		if fsm.HistoryOfMount(s, l) != fsm.HistoryHeld {
			continue
		}
		tip := s.Main
		if s.Named.Number(l.Branch) != nil {
			tip = l.Branch
		}
		ends[l.Number] = readable(tip)
		if before, seen := c.ends[l.Number]; seen && before != ends[l.Number] {
			grown = append(grown, l.Number)
		}
	}
	c.ends = ends
	return grown
}

func (l *leader) ageMounts(ctx context.Context, s *cluster.State) error {
	if time.Since(l.mounts.ticked) < l.opt.DroppedHour {
		return nil
	}
	l.mounts.ticked = time.Now()
	grown := l.mounts.tick(s, l.opt.Retention.Readable)
	if len(grown) == 0 {
		return nil
	}
	return l.propose(ctx, &command.AgeMounts{Leases: grown})
}
