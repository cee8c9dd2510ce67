// Package target resolves a recovery target (an LSN, a time, a transaction, a restore point or a kept point) to a
// lineage and an LSN.
package target

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"unicode/utf8"

	"everpage/chunk"
	"everpage/chunk/ingest"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// timeLayout prints times for people.
const timeLayout = "2006-01-02 15:04:05.999999-07"

// Resolver resolves targets from the commit index of a node's store.
type Resolver struct {
	Store *chunk.Store
	State func() *fsm.State
	// Locate returns the branch of Store on which to search for a target. It fails unless that branch is consistent.
	Locate func(ctx context.Context, t pageapi.Target) (uint32, chunk.Progress, error)
	// Coded gives an error of Store its code in the page API. It returns nil for nil.
	Coded func(error) error
}

// Resolve turns a target into an LSN.
func (rs *Resolver) Resolve(ctx context.Context, t pageapi.Target) (*pageapi.Resolution, error) {
	s := rs.State()
	if p, ok := s.Points.Named(t.Name); ok && !t.Before {
		switch {
		case s.Keeper(cmp.Or(t.Branch, s.Main), p.LSN) == p.Branch:
			return rs.Resolve(ctx, pageapi.Target{Branch: t.Branch, LSN: p.LSN})
		case s.ForksBeforeHeader(cmp.Or(t.Branch, s.Main), command.Position{Branch: p.Branch, LSN: p.LSN}):
			return rs.Resolve(ctx, pageapi.Target{Branch: p.Branch, LSN: p.LSN}) // only there is it pinned
		case t.Anywhere:
			r, err := rs.Resolve(ctx, pageapi.Target{Branch: p.Branch, LSN: p.LSN})
			if err == nil {
				r.Note = strings.TrimSuffix(fmt.Sprintf("the target is on lineage %d, not on main; %s", p.Branch, r.Note), "; ")
			}
			return r, err
		}
	}
	if t.Anywhere {
		return rs.resolveAnywhere(ctx, t)
	}
	branch, progress, err := rs.Locate(ctx, t)
	if err != nil {
		return nil, err
	}
	r, err := rs.target(ctx, branch, progress, t)
	if err != nil {
		return nil, err
	}
	r.Branch = branch
	if note, err := ingest.NoteOf(progress.Note); err == nil {
		r.Major = note.Major
	}
	if newest := t.LSN == 0 && t.Time == nil && t.XID == nil && t.Name == ""; !newest && r.LSN <= progress.Readable {
		if err := rs.beforeRemovals(ctx, branch, progress, r, t.LSN != 0); err != nil {
			return nil, err
		}
	}
	// Below the horizon the commit index has gaps, so a time or a transaction that leads to a kept point does so by chance.
	oldest := rs.Store.Oldest(branch)
	if r.LSN < oldest && (t.LSN == 0 || !s.IsPoint(branch, r.LSN)) {
		hint := ""
		if len(s.Points) > 0 {
			hint = `; "everpage keep list" shows the older points that are kept`
		}
		return nil, pageapi.Errorf(pageapi.OutOfWindow, "the target is %s, before the oldest readable LSN %s%s", r.LSN, oldest, hint)
	}
	if err := CheckExpired(s, branch, r.LSN); err != nil {
		return nil, err
	}
	before, after, err := rs.Store.Neighbours(branch, r.LSN)
	if err != nil {
		return nil, rs.Coded(err)
	}
	if r.LSN < oldest {
		after = nil // the next commit that is left need not be the one that followed
	}
	for _, c := range []*chunk.Commit{before, after} {
		if c != nil {
			r.Around = append(r.Around, commitEntry(*c))
		}
	}
	return r, nil
}

// CheckExpired refuses an LSN of an expired lineage, unless it is a pin.
func CheckExpired(s *fsm.State, branch uint32, at pg.LSN) error {
	if !fsm.ExpiredAt(s, branch, at) {
		return nil
	}
	return pageapi.Errorf(pageapi.OutOfWindow, `lineage %d ended before the retention period and has expired; "everpage keep list" shows the points that are kept`,
		s.Keeper(branch, at))
}

func commitEntry(c chunk.Commit) pageapi.CommitEntry {
	kind := "abort"
	if c.Commit {
		kind = "commit"
	}
	return pageapi.CommitEntry{Start: c.Start, End: c.End, Kind: kind, XID: c.XID, Time: c.Time}
}

func (rs *Resolver) target(ctx context.Context, branch uint32, progress chunk.Progress, t pageapi.Target) (*pageapi.Resolution, error) {
	switch {
	case t.LSN != 0 && t.Before:
		return &pageapi.Resolution{LSN: t.LSN - 1}, nil
	case t.LSN != 0:
		return &pageapi.Resolution{LSN: t.LSN}, nil
	case t.Time != nil:
		return rs.timeTarget(ctx, branch, progress, *t.Time, t.Before)
	case t.XID != nil:
		c, ok, err := rs.Store.CommitOfXID(branch, *t.XID)
		if err != nil {
			return nil, rs.Coded(err)
		}
		if !ok {
			return nil, pageapi.Errorf(pageapi.NotFound, "transaction %d has no commit in the retained history: it may be in progress, a subtransaction, older than %s, or not yet received", *t.XID, rs.Store.Oldest(branch))
		}
		r := &pageapi.Resolution{LSN: c.End}
		if t.Before {
			r.LSN = c.Start
		}
		if !c.Commit {
			r.Note = fmt.Sprintf("transaction %d was rolled back", *t.XID)
		}
		return r, nil
	case t.Name != "":
		points, err := rs.Store.RestorePoints(branch, t.Name)
		if err != nil {
			return nil, rs.Coded(err)
		}
		if len(points) == 0 {
			hint := ""
			if strings.ContainsFunc(t.Name, func(c rune) bool { return c >= utf8.RuneSelf }) {
				hint = `; names are compared byte by byte: to a shell é of a LATIN1 database is $'\xe9'`
			}
			if p, kept := rs.State().Points.Named(t.Name); kept && t.Before {
				hint = "; --before does not apply to the kept point of that name"
			} else if kept {
				hint = fmt.Sprintf("; the kept point of that name is on lineage %d", p.Branch)
			}
			return nil, pageapi.Errorf(pageapi.NotFound, "no restore point is named %q%s", t.Name, hint)
		}
		r := &pageapi.Resolution{LSN: points[0].End}
		if t.Before {
			r.LSN = points[0].Start
		}
		if n := len(points); n > 1 {
			r.Note = fmt.Sprintf("%d restore points are named %q: this is the first, the last is at %s", n, t.Name, points[n-1].End)
		}
		return r, nil
	}
	return &pageapi.Resolution{LSN: progress.Readable}, nil
}
