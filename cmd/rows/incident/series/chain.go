package series

import (
	"context"
	"time"
)

// This file finds the members of a series. A chain begins with one transaction, its model, and grows at both ends. It
// always examines the commit that is nearest to an end, so it learns the pace of a job before it meets the alike requests
// of the application, which are farther apart.

const (
	// minMembers is the length of the shortest series. Two transactions have no pace to keep.
	minMembers = 3
	// pauseFactor is the longest pause as a multiple of the pace. Of gaps at random times, one in 20,000 is longer.
	pauseFactor = 10
	// minPause ends no series, however fast: a busy machine delays a process for so long.
	minPause = time.Second
	// maxPause ends every series. Work at longer intervals runs by a schedule.
	maxPause = 5 * time.Minute

	// A job may sleep or wait for a lock for maxStall, if resumeLength transactions then follow at its pace. A single
	// request rarely repeats a transaction so often.
	maxStall     = 30 * time.Second
	resumeLength = 5
)

// chain is a series that is being searched.
type chain struct {
	*timeline
	model       *entry
	members     map[*entry]bool
	first, last end
	probed      bool
}

// end is one end of a chain.
type end struct {
	direction Direction
	member    *entry // the outermost
	examined  *entry // the commits from member up to this one are no members
}

func newChain(l *timeline, model *entry) *chain {
	return &chain{timeline: l, model: model, members: map[*entry]bool{model: true}, first: end{Earlier, model, model}, last: end{Later, model, model}}
}

func (c *chain) duration() time.Duration { return distance(c.first.member, c.last.member) }

func (c *chain) pace() time.Duration { return c.duration() / time.Duration(len(c.members)-1) }

// pause returns the time without a member that ends the chain.
func (c *chain) pause() time.Duration {
	if len(c.members) < minMembers {
		return maxPause
	}
	return min(max(pauseFactor*c.pace(), minPause), maxPause)
}

func (c *chain) add(at *end, e *entry) {
	c.members[e] = true
	at.member = e
	at.examined = e
}

// grow adds all members.
func (c *chain) grow(ctx context.Context) error {
	for {
		if err := c.keepPace(ctx); err != nil {
			return err
		}
		length := len(c.members)
		if length < minMembers {
			return nil
		}
		for _, at := range []*end{&c.first, &c.last} {
			if err := c.resume(ctx, at); err != nil {
				return err
			}
		}
		if len(c.members) == length {
			return nil
		}
	}
}

// keepPace adds members until there is a pause at both ends. If no series shows among the neighbors, it gives up.
func (c *chain) keepPace(ctx context.Context) error {
	limit := c.compared + nearCompared
	for listed := 0; len(c.members) >= minMembers || (listed < nearListed && c.compared <= limit); listed++ {
		at, e, err := c.nearest(ctx)
		if err != nil || e == nil {
			return err
		}
		at.examined = e
		alike, err := c.matches(ctx, e, at.direction)
		if err != nil {
			return err
		}
		if alike {
			c.add(at, e)
		}
		if len(c.members) >= probeAfter && !c.probed {
			c.probed = true
			if err := c.probe(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// nearest returns the unexamined commit that is nearest to an end, or nil if a pause precedes it.
func (c *chain) nearest(ctx context.Context) (at *end, found *entry, _ error) {
	within := c.pause()
	for _, candidate := range []*end{&c.first, &c.last} {
		e, err := c.next(ctx, candidate.examined, candidate.direction)
		if err != nil {
			return nil, nil, err
		}
		if e != nil && distance(candidate.member, e) <= within {
			at, found = candidate, e
			within = distance(candidate.member, e)
		}
	}
	return at, found, nil
}

// matches reports whether a commit is like the model.
func (c *chain) matches(ctx context.Context, e *entry, d Direction) (bool, error) {
	if e.writes != c.model.writes || !similarSize(e, c.model) {
		return false, nil
	}
	if err := c.compare(ctx, d, c.model, e); err != nil {
		return false, err
	}
	return e.isLike(c.model), nil
}

// resume extends an end across a stall, if the job goes on beyond it. Single alike commits in the stall stay out.
func (c *chain) resume(ctx context.Context, at *end) error {
	var run []*entry
	err := c.walkNear(ctx, at.member, at.direction, maxStall, func(e *entry) (bool, error) {
		alike, err := c.matches(ctx, e, at.direction)
		if err != nil || !alike {
			return true, err
		}
		if len(run) > 0 && distance(run[len(run)-1], e) > c.pause() {
			run = nil
		}
		run = append(run, e)
		return !c.endsAtPace(run), nil
	})
	if err != nil || !c.endsAtPace(run) {
		return err
	}
	for _, e := range run {
		c.add(at, e)
	}
	return nil
}

// endsAtPace reports whether the last resumeLength commits of a run are about as close together as the members.
func (c *chain) endsAtPace(run []*entry) bool {
	return len(run) >= resumeLength && distance(run[len(run)-resumeLength], run[len(run)-1]) <= pauseFactor*c.pace()
}
