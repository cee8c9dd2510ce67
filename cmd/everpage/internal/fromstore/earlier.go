package fromstore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"everpage/backup"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file finds an earlier root for a target that the newest has expired. A copy that is never pruned has all of them.
//
// An earlier root does not know what came after it. It is used only where the target means the same as it did before it
// expired, and never for the end of its history.

// search is the state of the search for an expired target.
type search struct {
	refusal error // of the newest root
	roots   []*backup.Root
}

// lacksTarget reports whether a task has failed for want of history that another root may have.
func (b *Backup) lacksTarget(failure error) bool {
	if b.final || b.recovered.HasBranch {
		return false
	}
	switch pageapi.CodeOf(failure) {
	case pageapi.OutOfWindow:
		return true
	case pageapi.Unavailable: // WAL has expired between two updates of a copy
		return b.search != nil && pageapi.ReasonOf(failure) == pageapi.ArchiveGap
	case pageapi.NotFound:
		_, ambiguous := errors.AsType[pageapi.AmbiguousTargetError](failure)
		return b.search != nil || (b.asked.Name != "" && !ambiguous)
	}
	return false
}

// tryEarlierRoot returns errRepeat if there is another root to try, and otherwise the refusal of the newest.
func (b *Backup) tryEarlierRoot(ctx context.Context, failure error) error {
	if b.search == nil {
		roots, err := b.readCandidates(ctx)
		if err != nil {
			return fmt.Errorf("%w\ncould not read the earlier roots: %v", failure, err)
		}
		b.search = &search{refusal: failure, roots: roots}
	}
	if len(b.search.roots) == 0 {
		return b.search.refusal
	}
	root := b.search.roots[0]
	b.search.roots = b.search.roots[1:]
	root.NextTimeline = max(root.NextTimeline, b.recovered.Root.NextTimeline)
	b.repeat.Root = root
	fmt.Fprintf(b.opt.Messages, "note: the backup no longer retains the target; trying its state of %s\n", values.Time(pg.TimestampOf(root.Written)))
	return errRepeat
}

// readCandidates returns the earlier roots that may have the target, and whose layers are still there.
func (b *Backup) readCandidates(ctx context.Context) (usable []*backup.Root, _ error) {
	choice := rootChoice{newest: b.recovered.Root, target: b.asked, time: b.point.Reading.At}
	for root, err := range backup.EarlierRoots(ctx, b.recovered.Store, b.recovered.Root) {
		if err != nil {
			return nil, err
		}
		if root.Complete() && choice.consider(root) {
			break
		}
	}
	for _, root := range choice.candidates() {
		contents, err := backup.ReadContents(ctx, b.recovered.Store, root, nil)
		if err != nil {
			return nil, err
		}
		reach, err := contents.Reach()
		if err != nil {
			return nil, err
		}
		if r := reach.Lineages[lineageOf(root, b.asked)]; r.End != 0 && r.End >= b.asked.LSN {
			usable = append(usable, root)
		}
	}
	return usable, nil
}

// rootChoice selects among the earlier roots, which it sees newest first.
type rootChoice struct {
	newest *backup.Root
	target pageapi.Target
	time   time.Time // of the target, if it has one

	// A root has the LSN of its horizon, but not its time. So a time gets up to three candidates.
	retaining *backup.Root // the newest whose horizon, points or retention period include the target
	after     *backup.Root // the oldest that was written after the time
	before    *backup.Root // the one before that, whose WAL may reach the time
}

// consider takes note of a root, and reports whether the choice is complete.
func (c *rootChoice) consider(root *backup.Root) (done bool) {
	switch {
	case !c.time.IsZero():
		return c.considerForTime(root)
	case c.target.Name == "" && c.target.LSN == 0: // no root tells where a transaction is
		return true
	case c.hasPoint(root), c.hasLSN(root):
		c.retaining = root
		return true
	}
	return false
}

func (c *rootChoice) considerForTime(root *backup.Root) (done bool) {
	if c.target.Branch == 0 && !c.target.Anywhere && root.Main != c.newest.Main { // "main" meant another lineage
		return true
	}
	if root.Written.Before(c.time) {
		next := c.newest
		if c.after != nil {
			next = c.after
		}
		if root.Main == next.Main { // no failover lies between them
			c.before = root
		}
		return true
	}
	c.after = root
	if c.retaining == nil && (root.Retention == 0 || root.Written.Sub(c.time) < root.Retention) {
		c.retaining = root
	}
	return false
}

func (c *rootChoice) hasPoint(root *backup.Root) bool {
	return slices.ContainsFunc(root.Points, func(p backup.Point) bool { return p.Name == c.target.Name })
}

// hasLSN reports whether a root retains the target's LSN, on the timeline on which the newest root has it.
func (c *rootChoice) hasLSN(root *backup.Root) bool {
	at := c.target.LSN
	lineage := lineageOf(root, c.target)
	if at == 0 {
		return false
	}
	if lineage != lineageOf(c.newest, c.target) {
		sameHistory := root.SystemOf(root.Main).ID == c.newest.SystemOf(c.newest.Main).ID
		if !sameHistory || timelineOfState(root, at) != timelineOfState(c.newest, at) {
			return false
		}
	}
	for _, l := range slices.Backward(root.Lines) {
		switch {
		case l.Branch != lineage:
		case at < root.Horizons[lineage]:
			return false
		case l.Parent != 0 && at < l.Fork:
			lineage = l.Parent
		default:
			return !l.Expired && at >= l.Start
		}
	}
	return false
}

// candidates returns the roots in the order in which to try them, without those that retain no more than the newest.
func (c *rootChoice) candidates() []*backup.Root {
	roots := slices.Compact([]*backup.Root{c.retaining, c.after, c.before})
	return slices.DeleteFunc(roots, func(root *backup.Root) bool {
		if root == nil {
			return true
		}
		sameLines := slices.EqualFunc(root.Lines, c.newest.Lines, func(x, y backup.BranchRecord) bool {
			return x.Branch == y.Branch && x.Expired == y.Expired
		})
		return sameLines && maps.Equal(root.Horizons, c.newest.Horizons) && !c.hasPoint(root)
	})
}

func lineageOf(root *backup.Root, target pageapi.Target) uint32 {
	if target.Branch != 0 {
		return target.Branch
	}
	return root.Main
}

// timelineOfState returns the timeline of main's last record that ends at or before an LSN.
func timelineOfState(root *backup.Root, at pg.LSN) pg.TimelineID {
	return root.History.TimelineOfState(at, root.SystemOf(root.Main).SegmentSize)
}
