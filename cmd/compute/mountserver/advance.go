package mountserver

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"everpage/pageapi"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

// listTimeout bounds a listing of relations or of changed blocks.
const listTimeout = 10 * time.Minute

var (
	errNodesBehind = errors.New("the nodes have not received the server's WAL; check that they follow its primary")
	errStoreBehind = errors.New("a recovery from the object store would lack them")
	errDiverged    = errors.New("the server has WAL that is not in the history that the nodes follow")

	errRemovalPending = errors.New("the server has dropped or truncated relations, but has not removed their pages")

	// errLaterRetained follows an interrupted move. The cluster keeps its goal, and a later goal will pass that.
	errLaterRetained = errors.New("the cluster retains another position for the next move")
)

// advance moves the base to a goal, or as close to it as the nodes have come.
func (e *evictor) advance(ctx context.Context, find goalFinder) error {
	control, err := e.dir.Control()
	if err != nil { // the next pass reads it again
		return nil
	}
	from := positionOf(e.dir.Base())
	want, err := find(ctx, control)
	if err != nil {
		return err
	}
	unstored := e.unstored
	e.unstored = unstoredGoal{}
	want = unstored.choose(want)
	if want.lsn <= from.LSN || !e.mayEvict() || e.reporter.superseded.Load() {
		return nil
	}
	to, fingerprint, err := e.chooseBase(ctx, from, want)
	if (want.lsn == endOfWAL || control.State == pg.DBShutdowned) && errors.Is(err, errNodesBehind) {
		return nil
	}
	if err != nil {
		return err
	}
	move, fingerprint, err := e.affordableMove(ctx, from, to, fingerprint)
	if err != nil {
		return err
	}
	to = positionOf(move.To)
	switch err := e.secure(ctx, to, fingerprint.Cluster); {
	case errors.Is(err, errLaterRetained):
		return nil
	case errors.Is(err, errStoreBehind):
		e.unstored = unstored.missed(goal{to.LSN, want.timeline})
		e.dir.FetchOtherForks(ctx) // while the disk has room
		return err
	case err != nil:
		return err
	}
	if err := e.dir.Advance(ctx, move); err != nil {
		return err
	}
	e.Client.Bind(to, fingerprint)
	e.sizes = move.Sizes
	e.ranOut = exhaustion{}
	e.budget.passed(progressing)
	return nil
}

// secure has the cluster retain the next base. A primary cannot be created again, and a recovery of the cluster loses the
// newest WAL. So a mount that may carry one also waits until the object store alone has that position.
func (e *evictor) secure(ctx context.Context, to pageapi.Position, cluster string) error {
	reported, err := e.reporter.retain(ctx, to)
	if err != nil || !reported.Mode.EvictsAsPrimary() {
		return err
	}
	waiting, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	storeErr := e.Client.AwaitMountStored(waiting, reported)
	checking, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if err := e.checkContinues(checking, to.Branch, cluster); err != nil {
		return err
	}
	if pageapi.CodeOf(storeErr) == pageapi.NotFound {
		return errLaterRetained
	}
	if storeErr != nil {
		return fmt.Errorf("%w: %w", errStoreBehind, storeErr)
	}
	return nil
}

// chooseBase returns the next base. A branch stays on its lineage, and other servers follow main through failovers.
func (e *evictor) chooseBase(ctx context.Context, from pageapi.Position, want goal) (to pageapi.Position, fp pageapi.Fingerprint, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var latest pageapi.Position
	if e.role() == pageapi.MountBranch {
		latest.Branch = from.Branch
	}
	line, err := e.Client.Line(ctx, latest)
	if err != nil {
		return to, fp, err
	}
	to = pageapi.Position{Branch: line.Branch, LSN: min(want.lsn, line.End)}
	switch { // the position of a switch belongs to both timelines
	case line.TimelineOfState(to.LSN) > want.timeline:
		return to, fp, errDiverged
	case to.LSN <= from.LSN, line.History.TimelineAt(to.LSN) < want.timeline:
		return to, fp, errNodesBehind
	}
	if to.Branch != from.Branch {
		old, err := e.Client.Line(ctx, from)
		if err != nil {
			return to, fp, err
		}
		if old.TimelineOfState(from.LSN) != line.TimelineOfState(from.LSN) {
			return to, fp, errDiverged
		}
	}
	fp, err = e.Client.Fingerprint(ctx, to)
	return to, fp, err
}

// These bound how often a move is shortened, so that the base always advances.
const (
	maxHalvings           = 5
	maxHalvingsOnFullDisk = 20
)

// fetchRoom returns the bytes that a move may fetch on this disk. Their page maps need space too.
func (e *evictor) fetchRoom() int64 { return e.dir.MoveRoom() / 2 }

// affordableMove describes a move toward a position, and returns the fingerprint of its end.
func (e *evictor) affordableMove(ctx context.Context, from, to pageapi.Position, fp pageapi.Fingerprint) (overlay.Move, pageapi.Fingerprint, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	for halved := false; ; {
		move, err := e.describeMove(ctx, from, to, fp)
		if err != nil || halved {
			return move, fp, err
		}
		cost, err := e.dir.MoveCost(move)
		if err != nil || cost <= min(e.budget.share(moveShare), e.fetchRoom()) {
			return move, fp, err
		}
		end, err := e.endBeforeRemoval(ctx, from, move)
		if err == nil && end == to {
			halved = true
			end, err = e.affordableEnd(ctx, from, move)
		}
		if err != nil || end == to {
			return move, fp, err
		}
		to = end
		fp, err = e.Client.Fingerprint(ctx, to)
		if err != nil {
			return move, fp, err
		}
	}
}

// endBeforeRemoval ends a move before a record that drops or truncates many remote pages, while the server still has them.
// It removes them only after the commit, which may wait for a standby, and the move would have to fetch them all.
//
// A crash at that time leaves the file for good. So the pages are fetched after all once waiting has cost more space.
func (e *evictor) endBeforeRemoval(ctx context.Context, from pageapi.Position, move overlay.Move) (pageapi.Position, error) {
	end := positionOf(move.To)
	removal, err := e.dir.PendingRemoval(move)
	if err != nil {
		return end, err
	}
	excess := e.budget.used() - e.budget.limit.Load()
	if removal.Bytes <= min(max(e.budget.share(moveShare), excess), e.fetchRoom()) {
		return end, nil
	}
	at, err := firstPosition(from.LSN, end.LSN, func(at pg.LSN) (bool, error) {
		blocks, _, err := e.Client.RelSize(ctx, pageapi.Position{Branch: end.Branch, LSN: at}, removal.Relation)
		if pageapi.CodeOf(err) == pageapi.NotFound {
			return true, nil
		}
		return blocks < removal.Blocks, err
	})
	if err != nil {
		return end, err
	}
	if at <= from.LSN+1 {
		return end, fmt.Errorf("%w, such as %s: check whether a commit waits for a synchronous standby; "+
			"if a crash has left the file behind, so that no relation of its database has that pg_relation_filepath(), delete it",
			errRemovalPending, e.Origin.Major.RelationPath(removal.Relation, 0))
	}
	end.LSN = at - 1
	return end, nil
}

// affordableEnd halves a move until the pages fit that it fetches, which are the changed ones that are still in the
// server's buffers. The estimate keeps the sizes of the whole move, so that only its changed files are asked about.
func (e *evictor) affordableEnd(ctx context.Context, from pageapi.Position, estimate overlay.Move) (pageapi.Position, error) {
	end := positionOf(estimate.To)
	for halvings := range maxHalvingsOnFullDisk {
		cost, err := e.dir.MoveCost(estimate)
		if err != nil {
			return end, err
		}
		shortEnough := cost <= e.budget.share(moveShare) || halvings >= maxHalvings
		if shortEnough && cost <= e.fetchRoom() {
			return end, nil
		}
		end.LSN -= (end.LSN - from.LSN) / 2
		estimate.Changed, err = e.changedBlocks(ctx, from, end, slices.Collect(maps.Keys(estimate.Changed)))
		if err != nil {
			return end, err
		}
	}
	return end, nil
}

// changedBlocks lists the blocks of some files that changed between two positions. It reorders the files.
func (e *evictor) changedBlocks(ctx context.Context, from, to pageapi.Position, files []pg.RelFileLocator) (map[pg.RelFileLocator][]pg.BlockNumber, error) {
	changed := map[pg.RelFileLocator][]pg.BlockNumber{}
	if len(files) == 0 {
		return changed, nil
	}
	// For given files, the nodes look up single blocks only where several files of one request have the same number.
	slices.SortFunc(files, func(a, b pg.RelFileLocator) int { return cmp.Compare(a.Rel, b.Rel) })
	err := e.Client.ChangedBlocks(ctx, to, from.LSN, files, func(file pg.RelFileLocator, blocks []pg.BlockNumber) error {
		changed[file] = blocks
		return nil
	})
	return changed, err
}

// describeMove asks the nodes what changed between two positions.
func (e *evictor) describeMove(ctx context.Context, from, to pageapi.Position, fingerprint pageapi.Fingerprint) (move overlay.Move, err error) {
	move.To = overlay.Base{Branch: to.Branch, LSN: to.LSN}
	if move.To.Fingerprint, err = json.Marshal(fingerprint); err != nil {
		return move, err
	}
	if move.Sizes, err = e.sizesAt(ctx, to); err != nil {
		return move, err
	}
	move.Changed, err = e.changedBlocks(ctx, from, to, slices.Collect(maps.Keys(move.Sizes)))
	if err != nil {
		return move, err
	}
	return move, e.checkContinues(ctx, to.Branch, fingerprint.Cluster)
}

// checkContinues fails unless a lineage has the history of the base, and the cluster is still the one that was asked
// first. A cluster that was recovered, or a lineage that reuses a timeline's number, may have other WAL at that LSN.
func (e *evictor) checkContinues(ctx context.Context, lineage uint32, cluster string) error {
	base := e.dir.Base()
	var want pageapi.Fingerprint
	if err := json.Unmarshal(base.Fingerprint, &want); err != nil {
		return err
	}
	got, err := e.Client.Fingerprint(ctx, pageapi.Position{Branch: lineage, LSN: base.LSN})
	switch {
	case err != nil:
		return err
	case got.Cluster != cluster:
		return errors.New("the cluster was replaced meanwhile")
	case got.SystemID != want.SystemID, got.State != want.State:
		return errDiverged
	}
	return nil
}
