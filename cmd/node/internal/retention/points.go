package retention

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
	_ "time/tzdata" // every node must know the policy's zone

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/clocks"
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
		due, err := r.duePoints(s, kind)
		if err != nil {
			return nil, fmt.Errorf("could not find the %s points: %w", kind, err)
		}
		for _, p := range due {
			err := r.addPoint(ctx, p)
			if _, refused := errors.AsType[*cluster.RejectedError](err); refused {
				r.opt.Log.Warn("could not keep a point", "name", p.Name, "reason", err)
			} else if err != nil {
				return nil, err
			}
		}
	}
	return targets, nil
}

// addPoint adds a daily or monthly point.
func (r *Retention) addPoint(ctx context.Context, p command.Point) error {
	if old, ok := misdatedBefore(r.opt.Cluster.State(), p); ok {
		if _, err := r.opt.Cluster.Propose(ctx, &command.RemovePoint{Name: old.Name, LSN: old.LSN}); err != nil {
			return err
		}
	}
	_, err := r.opt.Cluster.Propose(ctx, &command.AddPoint{Point: p})
	return err
}

// misdatedBefore returns the point that has to make room for p, if that is dated in the future. The cluster removes
// points in the order of their names, so it would keep such a point at the cost of newer ones.
func misdatedBefore(s *cluster.State, p command.Point) (oldest command.Point, ok bool) {
	have := s.Points.OfKind(p.Kind())
	if len(have) == 0 || len(have) < s.Keep.Count(p.Kind()) {
		return oldest, false
	}
	order := func(a, b command.Point) int {
		return cmp.Or(cmp.Compare(s.Keeper(a.Branch, a.LSN), s.Keeper(b.Branch, b.LSN)), cmp.Compare(a.LSN, b.LSN))
	}
	oldest = slices.MinFunc(have, order)
	return oldest, clocks.InFuture(oldest.Time) && order(oldest, p) < 0
}

// PointsWarning explains why daily and monthly points may be missing, if the latest commit lies in the future.
func (r *Retention) PointsWarning(s *cluster.State) string {
	if s.Keep.Daily+s.Keep.Monthly == 0 {
		return ""
	}
	p, _ := r.store.Progress(s.Main)
	last, _, err := r.store.Neighbours(s.Main, p.Readable)
	if err != nil || last == nil || !clocks.InFuture(last.Time) {
		return ""
	}
	return fmt.Sprintf("the latest commit is dated %s, and no daily or monthly point is added for a date in the future; "+
		"correct the clock of the primary or of this node", clocks.Format(last.Time))
}

// WouldAddAgain reports whether the policy would add a point again if it were removed.
func (r *Retention) WouldAddAgain(s *cluster.State, p command.Point) bool {
	if p.Kind() == command.Named {
		return false
	}
	without := *s
	without.Points = slices.DeleteFunc(slices.Clone(s.Points), func(x command.Point) bool { return x == p })
	due, _ := r.duePoints(&without, p.Kind()) // after an error it adds none
	return slices.ContainsFunc(due, func(x command.Point) bool { return x.Name == p.Name })
}

// duePoints lists the points of a kind that the policy wants, that main's history can still provide, and that are not
// kept yet.
//
// A period has ended once a later one has a commit, and the node's clock agrees. A period without commits gets no point.
// So neither an idle primary nor a clock that jumps ahead can displace the older points.
//
// A point lies right after the period's last commit. The start of the next commit, which a time target means, can be
// hours later, and DROP DATABASE removes its files before it commits.
func (r *Retention) duePoints(s *cluster.State, kind command.PointKind) (due []command.Point, err error) {
	count, oldest := s.Keep.Count(kind), r.store.Oldest(s.Main)
	if count == 0 || oldest == 0 || s.Branch(s.Main) == nil || s.Branch(s.Main).Dropped > 0 {
		return nil, nil
	}
	ends, err := r.periodEnds(s, kind)
	if err != nil {
		return nil, err
	}
	have := s.Points.OfKind(kind)
	for _, end := range ends {
		at := max(end.Before.End, oldest)
		at = max(at, s.Horizon(s.Keeper(s.Main, at)).Planned)
		p := command.Point{Name: end.name, Branch: s.Main, LSN: at, Time: end.Before.Time}
		_, kept := s.Points.Named(p.Name)
		if kept || at > end.After.Start || slices.ContainsFunc(due, func(x command.Point) bool { return x.Name == p.Name }) {
			continue
		}
		if _, makesRoom := misdatedBefore(s, p); len(have) < count || p.Name > have[0].Name || makesRoom {
			due = append(due, p)
		}
	}
	return due[max(0, len(due)-count):], nil
}

// periodEnd is the place at which a day or a month ended.
type periodEnd struct {
	name string
	clocks.Place
}

// periodEnds lists the ends of the days or months in main's history, in WAL order. If the policy has all its points, it
// leaves out the ends before the newest.
func (r *Retention) periodEnds(s *cluster.State, kind command.PointKind) (ends []periodEnd, err error) {
	zone, err := time.LoadLocation(s.Keep.Zone)
	if err != nil {
		return nil, err
	}
	history, err := r.history(s.Main)
	if err != nil {
		return nil, err
	}
	now := pg.TimestampOf(r.opt.Journal.Now(jumpDoubt).Add(clocks.Skew))
	have := s.Points.OfKind(kind)
	for i, run := range history.Runs {
		from := run.First.Time
		if len(have) >= s.Keep.Count(kind) && have[len(have)-1].Time <= now {
			from = max(from, have[len(have)-1].Time)
		}
		for {
			name, end := period(kind, from.Time().In(zone))
			place, ended, err := history.Passing(run, end-1)
			if err != nil {
				return nil, err
			}
			if !ended || end > now || place.Before == nil {
				break
			}
			from = place.After.Time
			// A leap ends no period if the clock returned into that, or was only in it by mistake.
			if setback, leapt := history.Leap(i, place, 0); !leapt || setback.After.Time >= end {
				ends = append(ends, periodEnd{name, place})
			}
		}
	}
	return ends, nil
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
