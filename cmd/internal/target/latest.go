package target

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"everpage/cmd/internal/values"
	"everpage/pageapi"
)

// lookUpCurrent is lookUp in a history that has every commit that returned before the Resolver was first used. It waits
// for the primary only if more WAL could change the result, so a target in the past does not depend on the primary.
func (r *Resolver) lookUpCurrent(ctx context.Context, s Spec) (Point, error) {
	p, err := r.lookUp(ctx, s)
	if err != nil && pageapi.CodeOf(err) != pageapi.NotFound || !r.dependsOnNewWAL(ctx, s, p, err == nil) {
		return p, err
	}
	if r.latest == nil {
		// The second half of the time is for the node's answer.
		waiting, cancel := context.WithTimeout(ctx, 2*r.Timeout)
		defer cancel()
		found, failure := r.Client.Resolve(waiting, pageapi.Target{CatchUp: r.Timeout})
		if failure != nil {
			return p, cmp.Or(err, failure)
		}
		r.latest = &Point{Resolution: *found}
		p, err = r.lookUp(ctx, s)
	}
	if err == nil && p.AtEnd && p.Branch == r.latest.Branch && p.LSN < r.latest.LSN { // a slower node has answered
		if p.Reading.At.IsZero() {
			p.LSN, p.Around = r.latest.LSN, r.latest.Around
		} else {
			r.latest = &Point{Resolution: p.Resolution}
			r.latest.Stale = "the node with the latest WAL did not respond"
		}
	}
	switch stale := r.Staleness(); {
	case stale == "":
	case err != nil:
		err = fmt.Errorf("%w; %s", err, stale)
	case p.AtEnd || p.Branch != r.latest.Branch:
		p.Warning = JoinNotes(p.Warning, stale)
	}
	return p, err
}

// dependsOnNewWAL reports whether WAL that main has yet to ingest could change the result of lookUp.
func (r *Resolver) dependsOnNewWAL(ctx context.Context, s Spec, p Point, found bool) bool {
	branch, _ := ParseBranch(s.Branch) // lookUp has checked it
	open := !found || p.AtEnd
	switch {
	case open && branch == 0:
		return true
	case !open && !p.anywhere:
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	main, err := r.Client.Resolve(ctx, pageapi.Target{})
	if err != nil { // another lineage can be readable although main is not
		return pageapi.CodeOf(err) == pageapi.Unavailable
	}
	if open {
		return branch == main.Branch
	}
	return p.Branch != main.Branch // main reuses the transaction IDs of a lineage that it has left
}

// Staleness says which commits the targets resolved so far may lack, and why. It is empty if they lack none.
func (r *Resolver) Staleness() string {
	if r.latest == nil || r.latest.Stale == "" {
		return ""
	}
	last := r.latest.LastCommit()
	if last.IsZero() {
		return fmt.Sprintf("%s, so the result may lack all commits since the history began (LSN %s)", r.latest.Stale, r.latest.LSN)
	}
	return fmt.Sprintf("%s, so the result may lack commits after %s (%s ago, LSN %s)",
		r.latest.Stale, last.Local().Format(values.ZonedLayout), values.Age(max(0, time.Since(last))), r.latest.LSN)
}
