package objectstore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/backup"
	"everpage/backup/store"
)

// listingWait bounds the listing for doctor. That of the daily repair has no limit.
const listingWait = 3 * time.Second

// FindMissing lists the store, and reports the lineages that a missing object cuts short. Only the leader does. A gap in
// the WAL counts only on main, since an operator may have accepted one elsewhere.
func (o *Objects) FindMissing(ctx context.Context) ([]store.Problem, error) {
	if !o.cluster.IsLeader() {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, listingWait)
	defer cancel()
	contents, err := backup.ReadContents(ctx, o.Store, nil, nil)
	if errors.Is(err, backup.ErrNoRoot) || ctx.Err() != nil {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	reach, err := contents.Reach()
	if err != nil {
		return nil, err
	}
	var problems []store.Problem
	for _, l := range reach.Root.Lines {
		limit := reach.Lineages[l.Branch].Limit
		_, isGap := errors.AsType[*backup.WALGap](limit)
		if (isGap && l.Branch == reach.Main) || (store.IsDamage(limit) && !l.Deleted) {
			problems = append(problems, store.Problem{
				What:   fmt.Sprintf("a recovery would lack a part of lineage %d: %v", l.Branch, limit),
				Remedy: "have the nodes upload what they still have: everpage backup now",
			})
		}
	}
	return problems, nil
}
