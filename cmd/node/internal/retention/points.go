package retention

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
	_ "time/tzdata" // every node must know the policy's zone

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/wal/pg"
)

// Plan returns the targets for the horizons, after it has added the daily and monthly points that are due. The node
// must lead. The targets are computed first, so that none can pass the end of a day that had not ended when the points
// were.
func (r *Retention) Plan(ctx context.Context, s *cluster.State, gone func(id string) time.Duration) ([]Target, error) {
	targets := r.Targets(ctx, s, gone)
	if warning := r.PointsWarning(s); warning != "" {
		r.warnOfClock.Do(func() { r.opt.Log.Warn(warning) })
	}
	for _, kind := range []command.PointKind{command.Daily, command.Monthly} {
		due, err := duePoints(r.store, s, kind)
		if err != nil {
			return nil, fmt.Errorf("could not find the %s points: %w", kind, err)
		}
		for _, p := range due {
			_, err := r.opt.Cluster.Propose(ctx, &command.AddPoint{Point: p})
			if _, refused := errors.AsType[*cluster.RejectedError](err); refused {
				r.opt.Log.Warn("could not keep a point", "name", p.Name, "reason", err)
			} else if err != nil {
				return nil, err
			}
		}
	}
	return targets, nil
}

// PointsWarning explains why no daily and monthly points are added, if a commit lies in the future. The commit index is
// searched by the latest time so far, so no period ends before that commit's.
func (r *Retention) PointsWarning(s *cluster.State) string {
	if s.Keep.Daily+s.Keep.Monthly == 0 {
		return ""
	}
	c, found, err := r.store.FirstCommitAfter(s.Main, pg.TimestampOf(time.Now().Add(24*time.Hour)), false)
	if err != nil || !found {
		return ""
	}
	return fmt.Sprintf("a commit at or before %s is dated %s, so no daily or monthly point is added until then; "+
		`correct the primary's clock, and run "everpage attach CONNINFO --new-history"`, c.End, c.Time.Time().UTC().Format(time.DateOnly))
}

// WouldAddAgain reports whether the policy would add a point again if it were removed.
func (r *Retention) WouldAddAgain(s *cluster.State, p command.Point) bool {
	if p.Kind() == command.Named {
		return false
	}
	without := *s
	without.Points = slices.DeleteFunc(slices.Clone(s.Points), func(x command.Point) bool { return x == p })
	due, _ := duePoints(r.store, &without, p.Kind()) // after an error it adds none
	return slices.ContainsFunc(due, func(x command.Point) bool { return x.Name == p.Name })
}

// duePoints lists the points of a kind that the policy wants, that main's history can still provide, and that are not
// kept yet.
//
// Only commit times count, not a node's clock. A period has ended once a later one has a commit, and a period without
// commits gets no point. So neither an idle primary nor a clock that jumps ahead can displace the older points.
//
// A point lies right after the period's last commit. The start of the next commit, which a time target means, can be
// hours later, and DROP DATABASE removes its files before it commits.
func duePoints(index *chunk.Store, s *cluster.State, kind command.PointKind) (due []command.Point, err error) {
	count, oldest := s.Keep.Count(kind), index.Oldest(s.Main)
	if count == 0 || oldest == 0 || s.Branch(s.Main) == nil || s.Branch(s.Main).Dropped > 0 {
		return nil, nil
	}
	zone, err := time.LoadLocation(s.Keep.Zone)
	if err != nil {
		return nil, err
	}
	before, after, err := index.Neighbours(s.Main, oldest)
	if err != nil || before == nil && after == nil {
		return nil, err
	}
	from, displaced := cmp.Or(before, after).Time, ""
	if have := s.Points.OfKind(kind); len(have) >= count {
		from, displaced = max(from, have[len(have)-1].Time), have[0].Name
	}
	for {
		name, end := period(kind, from.Time().In(zone))
		next, ended, err := index.FirstCommitAfter(s.Main, end, true)
		if err != nil || !ended {
			return due[max(0, len(due)-count):], err
		}
		from = max(end, next.Time)
		if _, kept := s.Points.Named(name); kept || name < displaced {
			continue
		}
		last, _, err := index.Neighbours(s.Main, next.Start)
		if err != nil {
			return nil, err
		}
		if last == nil {
			continue
		}
		at := max(last.End, oldest)
		if at = max(at, s.Horizon(s.Keeper(s.Main, at)).Planned); at <= next.Start {
			due = append(due, command.Point{Name: name, Branch: s.Main, LSN: at, Time: last.Time})
		}
	}
}

// period returns the name of the point for the day or month that contains t, and the first instant after that period.
func period(kind command.PointKind, t time.Time) (name string, end pg.Timestamp) {
	year, month, day := t.Date()
	layout, next := time.DateOnly, time.Date(year, month, day+1, 0, 0, 0, 0, t.Location())
	if kind == command.Monthly {
		layout, next = "2006-01", time.Date(year, month+1, 1, 0, 0, 0, 0, t.Location())
	}
	date := t.Format(layout)
	if next.Format(layout) == date { // the clocks skipped midnight
		_, next = next.ZoneBounds()
	}
	return string(kind) + "-" + date, max(pg.TimestampOf(next), pg.TimestampOf(t)+1)
}
