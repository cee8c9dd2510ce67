package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/cmd/internal/values"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// lookUpCurrent is lookUp in a history that has every commit that returned before the Resolver was first used. It waits
// for the primary only if more WAL could change the result, so a target in the past does not depend on the primary.
func (r *Resolver) lookUpCurrent(ctx context.Context, s Spec) (Point, error) {
	p, err := r.lookUpReplayed(ctx, s)
	if (err != nil && pageapi.CodeOf(err) != pageapi.NotFound) || !r.dependsOnNewWAL(ctx, s, p, err == nil) {
		return p, err
	}
	if r.latest == nil {
		found, failure := r.CatchUp(ctx)
		if isReplay(failure) {
			return p, failure
		}
		if failure != nil {
			return p, cmp.Or(err, failure)
		}
		r.latest = &Point{Resolution: *found}
		p, err = r.lookUp(ctx, s)
	}
	if err == nil && p.AtEnd && p.Branch == r.latest.Branch && p.LSN < r.latest.LSN { // a slower node has answered
		if p.Reading.At.IsZero() {
			p.LSN, p.Around = r.latest.LSN, r.latest.Around
		} else if r.RequireLatest {
			return p, pageapi.Errorf(pageapi.Unavailable, "the node with the latest WAL did not respond; "+
				"try again, or accept the loss of later commits with --lsn %s", p.LSN)
		} else {
			r.latest = &Point{Resolution: p.Resolution}
			r.latest.Stale = "the node with the latest WAL did not respond"
		}
	}
	switch stale := r.Staleness(); {
	case stale == "":
	case err != nil:
		err = fmt.Errorf("%w; %s", err, stale)
	case r.Provisional && p.Reading.At.IsZero():
	case p.AtEnd || p.Branch != r.latest.Branch:
		p.Warning = JoinNotes(p.Warning, stale)
	}
	return p, err
}

// checkLag refuses the end of main if the primary is known to have later commits. A time that precedes the last commit
// is not at the end, so it passes.
func (r *Resolver) checkLag(s Spec, p Point) error {
	if r.AllowLag || !p.AtEnd || r.latest == nil || !r.latest.Lagging || p.Branch != r.latest.Branch {
		return nil
	}
	return pageapi.Errorf(pageapi.Unavailable, "%s; try again with a longer --timeout, or do without those commits by the target %s %s",
		r.Staleness(), cmp.Or(s.Flag, "--lsn"), p.LSN)
}

// ErrUnknownTime marks the refusal of a time up to which the history is not known to be complete.
var ErrUnknownTime = errors.New("commits may be missing")

// checkTimeIsKnown refuses a time after main's last commit, unless the primary has confirmed that none is missing. PostgreSQL's
// recovery also fails if its WAL ends before the target.
func (r *Resolver) checkTimeIsKnown(p Point) error {
	last := p.LastCommit()
	if !p.AtEnd || !p.Reading.At.After(last) || r.latest == nil || p.Branch != r.latest.Branch {
		return nil
	}
	cause := r.latest.Stale
	if r.ArchiveOnly {
		cause = "the backup has no later commit"
	}
	if cause == "" {
		return nil
	}
	known := ""
	if !last.IsZero() {
		known = fmt.Sprintf("the latest known time is '%s'; ", values.Time(pg.TimestampOf(last)))
	}
	return pageapi.Errorf(pageapi.Unavailable, "%w before %s, because %s; %sfor the latest state, use the time 'now'",
		ErrUnknownTime, values.Time(pg.TimestampOf(p.Reading.At)), cause, known)
}

// lookUpReplayed is lookUp after the replays that CatchUp does not cover: up to the fork of a lineage that the node
// lacks, up to a given LSN, and to the end of other lineages than main.
func (r *Resolver) lookUpReplayed(ctx context.Context, s Spec) (p Point, err error) {
	err = r.duringReplay(ctx, func() error {
		p, err = r.lookUp(ctx, s)
		return err
	})
	missing := pageapi.CodeOf(err) == pageapi.NotFound
	if err != nil && !missing {
		return p, err
	}
	branch, _ := ParseBranch(s.Branch) // lookUp has checked it
	followed := slices.ContainsFunc(p.Around, func(e pageapi.CommitEntry) bool { return e.End >= p.LSN })
	var awaited pageapi.Target
	switch {
	case !missing && !p.AtEnd && !followed: // an LSN or a kept point can lie beyond what is readable
		awaited = pageapi.Target{Branch: p.Branch, LSN: p.LSN}
	case branch != 0 && (missing || p.AtEnd):
		awaited = pageapi.Target{Branch: branch}
	case missing && s.Anywhere:
		awaited = pageapi.Target{Anywhere: true}
	default:
		return p, err
	}
	if _, failure := r.resolveReplayed(ctx, awaited); pageapi.CodeOf(failure) == pageapi.Unavailable {
		return p, failure
	}
	return r.lookUp(ctx, s)
}

func isReplay(err error) bool {
	_, ok := errors.AsType[*pageapi.ReplayError](err)
	return ok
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
