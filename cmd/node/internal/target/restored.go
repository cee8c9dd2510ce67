package target

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/clocks"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// resolveRestored is resolveAnywhere for a branch that was restored, whose earlier history is on superseded lineages. A
// time means the state that the branch had then, even if a restore has abandoned it since.
func (rs *Resolver) resolveRestored(ctx context.Context, s *fsm.State, b *command.NamedBranch, t pageapi.Target) (*pageapi.Resolution, error) {
	if t.Time != nil && t.Time.Time().UnixMicro() < b.RestoredUS && !rs.restoreMisdated(b, *t.Time) {
		at, earlier := t.Time.Time().UnixMicro(), s.Named.Earlier(b)
		i := slices.IndexFunc(earlier, func(e *command.NamedBranch) bool { return e.RestoredUS <= at && at < e.SupersededUS })
		if i < 0 {
			return nil, pageapi.Errorf(pageapi.OutOfWindow, "the state of branch %q at that time was abandoned by a restore, and is no longer retained", b.Name)
		}
		t.Branch = earlier[i].Number
	}
	branch, progress, err := rs.Locate(ctx, t)
	if err != nil {
		return nil, err
	}
	r, err := rs.target(ctx, branch, progress, t)
	if err != nil {
		return nil, err
	}
	if keeper := s.Keeper(branch, r.LSN); r.LSN < progress.Fork && b.SameHistory(s.Named.Number(keeper)) {
		t.Branch = keeper
	}
	if r, err = rs.Resolve(ctx, t); err == nil && r.Branch != b.Number {
		r.Note = strings.TrimSuffix(fmt.Sprintf("the target precedes a restore of the branch, and is on lineage %d; %s", r.Branch, r.Note), "; ")
	}
	return r, err
}

// restoreMisdated reports whether a node whose clock was ahead has dated the restore of a branch, which really preceded t.
func (rs *Resolver) restoreMisdated(b *command.NamedBranch, t pg.Timestamp) bool {
	_, first, err := rs.Store.Neighbours(b.Number, b.Fork)
	if err != nil || first == nil {
		return false
	}
	return first.Time <= t && clocks.InFuture(pg.TimestampOf(time.UnixMicro(b.RestoredUS)))
}
