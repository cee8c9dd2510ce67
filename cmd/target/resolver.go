// Package target resolves the targets and spans that users write, for all commands and the SQL endpoint.
//
// A read at one LSN fails if garbage collection has passed it, so a Point needs a lease only to last: a clone, a branch
// and a kept point have their own, and others call Pin. A list of page versions or commits does not show that some were
// deleted. A span is therefore only passed to a callback, which runs under a lease that is confirmed afterwards.
//
// The Branch of a Spec or a Point is a lineage. A branch is selected by the client, as a source is.
package target

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"everpage/cmd/internal/values"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// Resolver resolves the targets of one command or session. It is not safe for concurrent use.
type Resolver struct {
	Client   *pageapi.Client
	Timeout  time.Duration // of each step
	Holder   string        // of the leases, as status shows it
	Zones    Zones
	Messages io.Writer // receives warnings and notes
	Quiet    bool      // omit the notes, except for an assumed time zone
	// NoLeases is for a result that is only a hint. A span is still confirmed.
	NoLeases bool
	// RequireLatest is for the successor of a lost primary. A target at the end of main then fails, and does not merely
	// warn, if a node that cannot be reached may have later commits.
	RequireLatest bool
	// AllowLag is for a caller that catches up with the primary by itself, or that reads as a hot standby does. A target at
	// the end of main then only warns, and does not fail, if the primary is known to have later commits.
	AllowLag bool
	// Provisional is for a take-over, which establishes the latest state later. It hardly waits for a silent primary, and
	// omits the warning that this state may lack commits.
	Provisional bool
	// ArchiveOnly is for a backup without its cluster, which does not know whether the primary went on after its end.
	ArchiveOnly bool

	latest    *Point // of main, once a node has waited for the primary
	omissions []string
}

// Point is a resolved target.
type Point struct {
	pageapi.Resolution
	Reading Reading // of the target's time, if it has one
	Warning string
	AtEnd   bool // the target is the latest state, or a time after the last commit

	anywhere bool // a transaction or a name was searched on all lineages
}

// Position returns the lineage and the LSN.
func (p Point) Position() pageapi.Position { return pageapi.Position{Branch: p.Branch, LSN: p.LSN} }

// LastCommit returns the time at which the last transaction up to p ended, or zero.
func (p Point) LastCommit() (at time.Time) {
	for _, e := range p.Around {
		if e.End <= p.LSN {
			at = e.Time.Time()
		}
	}
	return at
}

// Resolve resolves a target and prints its warning. The caller shows the note.
func (r *Resolver) Resolve(ctx context.Context, s Spec) (Point, error) {
	if r.Zones.Primary == nil { // a target may be looked up twice
		defer func() { r.Zones.Primary = nil }()
		r.Zones.Primary = sync.OnceValues(func() (PrimaryZones, error) {
			ctx, cancel := context.WithTimeout(ctx, r.Timeout)
			defer cancel()
			return AskPrimaryZones(ctx, r.Client)
		})
	}
	p, err := r.lookUpCurrent(ctx, s)
	if err == nil {
		err = r.checkLag(s, p)
	}
	if err == nil && !s.boundsSpan {
		err = r.checkTimeIsKnown(p)
	}
	if err == nil && p.Warning != "" {
		fmt.Fprintln(r.Messages, "warning:", p.Warning)
	}
	return p, err
}

// Position is Resolve for a command whose output has no place for the note, which it prints too.
func (r *Resolver) Position(ctx context.Context, s Spec) (pageapi.Position, error) {
	p, err := r.resolveWithNote(ctx, s)
	return p.Position(), err
}

// Readable is Position, but also waits until the LSN has been received. The result has the lineage's number.
func (r *Resolver) Readable(ctx context.Context, s Spec) (pageapi.Position, error) {
	at, err := r.Position(ctx, s)
	if err != nil {
		return at, err
	}
	return r.await(ctx, at)
}

func (r *Resolver) await(ctx context.Context, at pageapi.Position) (pageapi.Position, error) {
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	_, at, err := r.Client.Catalogs(ctx, at)
	return at, err
}

func (r *Resolver) resolveWithNote(ctx context.Context, s Spec) (Point, error) {
	if t, err := s.Parse(); err == nil && t.LSN != 0 && !t.Before && !s.Anywhere { // the read itself checks the LSN
		return Point{Resolution: pageapi.Resolution{Branch: t.Branch, LSN: t.LSN}}, nil
	}
	p, err := r.Resolve(ctx, s)
	if err == nil && p.Note != "" && (!r.Quiet || p.Reading.Assumed) {
		fmt.Fprintln(r.Messages, "note:", p.Note)
	}
	return p, err
}

// lookUp resolves a target in the WAL that the cluster has ingested so far.
func (r *Resolver) lookUp(ctx context.Context, s Spec) (p Point, err error) {
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	if s.Text != nil {
		return r.lookUpText(ctx, s)
	}
	t, err := s.Parse()
	if err == nil && t.Time != nil {
		p.Reading, err = r.readTime(ctx, s.Time, &t)
	}
	if err != nil {
		return p, err
	}
	found, err := r.Client.Resolve(ctx, t)
	if trimmed := strings.TrimSpace(t.Name); trimmed != t.Name && trimmed != "" && noSuchRestorePoint(err) {
		t.Name = trimmed
		found, err = r.Client.Resolve(ctx, t)
	}
	if err != nil {
		return p, p.Reading.explain(err)
	}
	p.Resolution, p.Warning = *found, p.Reading.Warning
	p.Branch, p.Note = cmp.Or(p.Branch, t.Branch), JoinNotes(p.Reading.Echo, p.Note)
	if t.XID != nil || t.Name != "" {
		p.anywhere = t.Anywhere
	} else if t.LSN == 0 {
		p.AtEnd = t.Time == nil || !slices.ContainsFunc(p.Around, func(e pageapi.CommitEntry) bool {
			return e.End > p.LSN && e.Time >= *t.Time
		})
	}
	return p, nil
}

// readTime fills in the time of a target.
func (r *Resolver) readTime(ctx context.Context, text string, t *pageapi.Target) (Reading, error) {
	if written, err := values.ParseTime(text); err == nil && written.IsNow() { // whatever this machine's clock says
		*t = pageapi.Target{Branch: t.Branch}
		return Reading{}, nil
	}
	reading, err := r.Zones.Read(ctx, r.Client, text)
	if err != nil {
		return reading, err
	}
	*t.Time = pg.TimestampOf(reading.At)
	return reading, RefuseFuture(ctx, r.Client, t.Branch, text, reading)
}

// JoinNotes joins two notes, either of which may be empty.
func JoinNotes(first, second string) string {
	if first == "" || second == "" {
		return first + second
	}
	return first + "; " + second
}
