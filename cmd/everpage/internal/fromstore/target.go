package fromstore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/node"
	"everpage/cmd/target"
	"everpage/pageapi"
)

// This file resolves targets. A recovered node serves what is intact, and merely warns of the rest, since its operator can
// look into that. A single command has only its exit code, so it refuses a target that a loss may have moved.

// LossError says that the backup is damaged, and that the target is or may be in the part that is lost.
type LossError struct{ error }

// Resolve is r.Resolve, but never returns an earlier state than the intact backup would have given.
func (b *Backup) Resolve(ctx context.Context, r *target.Resolver, s target.Spec) (target.Point, error) {
	if err := b.awaitBranch(ctx, r); err != nil {
		return target.Point{}, err
	}
	if s.HasPoint() && s.Branch == "" && len(b.recovered.Forks) > 1 && !b.recovered.HasBranch {
		if err := b.awaitReplays(ctx, r); err != nil {
			return target.Point{}, err
		}
	}
	b.asked, _ = s.Parse() // r reports an invalid one
	p, err := r.Resolve(ctx, s)
	b.point = p
	if errors.Is(err, target.ErrUnknownTime) && len(lossesAt(b.recovered, s, p)) > 0 {
		err = nil // the loss is the cause, and is reported below
	}
	if err == nil && p.AtEnd && b.repeat.Root != nil && p.Branch == b.repeat.Root.Main { // its other lineages had ended
		return p, pageapi.Errorf(pageapi.NotFound, "an earlier root ends before the target")
	}
	if err == nil && !p.AtEnd {
		err = checkReached(ctx, r, p)
	}
	if pageapi.CodeOf(err) == pageapi.NotFound && len(b.recovered.Losses) > 0 {
		return p, LossError{fmt.Errorf("%w; the backup is damaged: %s", err, describe(b.recovered.Losses))}
	}
	if err != nil {
		return p, err
	}
	remedy := fmt.Sprintf("to accept the state before that, use the target --lsn %s", p.LSN)
	if _, ofSource := b.recovered.Forks[p.Branch]; ofSource && len(b.recovered.Forks) > 1 {
		remedy += fmt.Sprint(" --branch ", p.Branch)
	}
	if losses := lossesAt(b.recovered, s, p); len(losses) > 0 {
		return p, LossError{fmt.Errorf("the backup is damaged, so commits may be missing: %s; %s", describe(losses), remedy)}
	}
	if stale := r.Staleness(); stale != "" && p.AtEnd {
		return p, fmt.Errorf("%s; try again, or %s", stale, remedy)
	}
	return p, nil
}

// awaitBranch waits while a branch is being downloaded, which can take longer than any timeout.
func (b *Backup) awaitBranch(ctx context.Context, r *target.Resolver) error {
	for b.recovered.HasBranch {
		before := b.DiskUsed()
		short, cancel := context.WithTimeout(ctx, r.Timeout)
		_, err := r.Client.Resolve(short, pageapi.Target{})
		timedOut := errors.Is(short.Err(), context.DeadlineExceeded)
		cancel()
		waiting := timedOut || pageapi.CodeOf(err) == pageapi.Unavailable
		if !waiting || b.DiskUsed() == before || ctx.Err() != nil {
			return ctx.Err() // any other error comes up again
		}
	}
	return nil
}

// awaitReplays waits for the replay of all lineages. Until then, a time or a transaction ID may be found on the wrong one,
// or a time resolve to an earlier state.
func (b *Backup) awaitReplays(ctx context.Context, r *target.Resolver) error {
	for _, lineage := range slices.Sorted(maps.Keys(b.recovered.Forks)) {
		if lineage == b.recovered.Stopped { // it has passed the target, and asking for its end would fetch the rest
			continue
		}
		_, err := r.Resolve(ctx, target.Spec{Branch: fmt.Sprint(lineage)})
		if pageapi.CodeOf(err) == pageapi.Unavailable { // an expired lineage has another error, and nothing to replay
			return fmt.Errorf("lineage %d, which may have the target (--branch selects another): %w", lineage, err)
		}
	}
	return nil
}

// checkReached refuses an LSN or a kept point beyond the end of its lineage. A node would wait for more WAL.
func checkReached(ctx context.Context, r *target.Resolver, p target.Point) error {
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	end, err := r.Client.Resolve(ctx, pageapi.Target{Branch: p.Branch})
	if err == nil && end.LSN < p.LSN {
		return pageapi.Errorf(pageapi.NotFound, "the target is %s, but lineage %d ends at %s in the object store", p.LSN, p.Branch, end.LSN)
	}
	return nil // an expired lineage has no readable end, but may have kept points
}

// lossesAt returns the losses without which a target might have resolved to a later point than p. There are three cases:
//
//   - p is the end of its lineage. All losses count, except those of the source's other lineages.
//   - The target is a time on any lineage, and lies between the commits around a fork. The primary may have been on
//     another lineage then, so the losses of those count.
//   - Any other target was found in intact history.
func lossesAt(recovered node.Recovered, s target.Spec, p target.Point) (losses []node.Loss) {
	maybeElsewhere := s.Time != "" && s.Branch == "" && spansFork(recovered, p)
	for _, l := range recovered.Losses {
		_, ofSource := recovered.Forks[l.Lineage]
		own := l.Lineage == p.Branch
		if (p.AtEnd && (own || !ofSource)) || (maybeElsewhere && !own) {
			losses = append(losses, l)
		}
	}
	return losses
}

// spansFork reports whether a lineage forks between the commits before and after p.
func spansFork(recovered node.Recovered, p target.Point) bool {
	for _, fork := range recovered.Forks {
		separated := fork == 0
		for _, commit := range p.Around {
			if (commit.End <= p.LSN) != (commit.End <= fork) {
				separated = true
			}
		}
		if !separated {
			return true
		}
	}
	return false
}

// CheckIntact fails if the recovery has lost anything.
func (b *Backup) CheckIntact() error {
	if len(b.recovered.Losses) == 0 {
		return nil
	}
	return LossError{fmt.Errorf("the backup is damaged: %s", describe(b.recovered.Losses))}
}

func describe(losses []node.Loss) string {
	var texts []string
	for _, l := range losses {
		texts = append(texts, l.Text)
	}
	return strings.Join(texts, "; ")
}
