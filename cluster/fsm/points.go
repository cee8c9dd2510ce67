package fsm

import (
	"slices"
	"strings"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// Points are the kept points, ordered by name. Each is a pin, like the lease of one moment, but it never expires. Its
// Branch is the one that has the versions at its LSN (State.Keeper).
type Points []command.Point

// Named finds a point by its name.
func (l Points) Named(name string) (command.Point, bool) {
	if i, ok := l.search(name); ok {
		return l[i], true
	}
	return command.Point{}, false
}

func (l Points) search(name string) (int, bool) {
	return slices.BinarySearchFunc(l, name, func(p command.Point, name string) int { return strings.Compare(p.Name, name) })
}

// OfKind lists the points of one kind. Daily and monthly ones are listed oldest first.
func (l Points) OfKind(kind command.PointKind) Points {
	return l.without(func(p command.Point) bool { return p.Kind() != kind })
}

// prune returns a copy without the oldest daily and monthly points, where there are more than a policy keeps.
func (l Points) prune(k command.Keep) Points {
	for _, kind := range []command.PointKind{command.Daily, command.Monthly} {
		if all := l.OfKind(kind); len(all) > k.Count(kind) {
			newestGone := all[len(all)-k.Count(kind)-1].Name
			l = l.without(func(p command.Point) bool { return p.Kind() == kind && p.Name <= newestGone })
		}
	}
	return l
}

// without returns a copy that lacks some points.
func (l Points) without(gone func(command.Point) bool) (rest Points) {
	for _, p := range l {
		if !gone(p) {
			rest = append(rest, p)
		}
	}
	return rest
}

// reread returns a copy in which the points beyond the fork belong to a branch that replays its parent's WAL.
func (l Points) reread(by Branch) Points {
	l = slices.Clone(l)
	for i, p := range l {
		if p.Branch == by.Parent && p.LSN > by.Fork {
			l[i].Branch = by.Number
		}
	}
	return l
}

// IsPoint reports whether a point is kept at an LSN of a lineage.
func (s *State) IsPoint(branch uint32, at pg.LSN) bool {
	branch = s.Keeper(branch, at)
	return slices.ContainsFunc(s.Points, func(p command.Point) bool { return p.Branch == branch && p.LSN == at })
}

func (s *State) addPoint(p command.Point) error {
	p.Branch = s.Keeper(p.Branch, p.LSN)
	i, exists := s.Points.search(p.Name)
	switch b := s.Branch(p.Branch); {
	case p.Name == "" || p.Branch == 0 || p.LSN == 0:
		return never("a point requires a name, a lineage and an LSN")
	case s.Format < PointsFormat:
		return refuse("kept points require cluster format %d", PointsFormat)
	case exists && s.Points[i].Branch == p.Branch && s.Points[i].LSN == p.LSN:
		return nil
	case exists:
		return refuse("a point named %q is already kept, at %s", p.Name, s.Points[i].LSN)
	case b == nil, s.Named.Number(p.Branch) != nil:
		return refuse("lineage %d does not exist", p.Branch)
	case b.Dropped > 0:
		return refuse(`lineage %d was dropped; run "everpage history undrop %[1]d" to restore it`, p.Branch)
	case p.Kind() == command.Named && len(s.Points.OfKind(command.Named)) >= command.MaxPoints:
		return refuse("at most %d named points can be kept", command.MaxPoints)
	}
	if h := s.Horizon(p.Branch); h.Excludes(p.LSN) && !s.IsPoint(p.Branch, p.LSN) {
		return refuse("%s is below the horizon of lineage %d, which is planned at %s", p.LSN, p.Branch, h.Planned)
	}
	s.Points = slices.Insert(slices.Clone(s.Points), i, p).prune(s.Keep)
	return nil
}
