package recovery

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"everpage/backup"
	"everpage/backup/archive"
	"everpage/chunk/ingest"
	"everpage/cluster/command"
	"everpage/pageapi"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file replays main's WAL for a temporary node while it is being downloaded. The spool therefore stays small, and the
// download can end at the target. If a client asks for a later state after all, the running node fetches the rest.

// Task says what the command of a temporary node needs.
type Task struct {
	Target pageapi.Target // the zero value needs all WAL
	Jobs   int            // concurrent downloads of WAL

	Stopped uint32 // set by the recovery: the lineage whose later WAL it has left in the archive, or 0
}

// stoppedAtGoal reports whether a lineage ends early only because its later WAL is not needed.
func (n *source) stoppedAtGoal(lineage uint32) bool {
	return n.task != nil && n.task.Stopped == lineage
}

// goalOf returns how far the task needs main.
func (n *source) goalOf(root *backup.Root, main backup.BranchRecord, archived *archive.Inventory) (goal, error) {
	g := goal{store: n.Store, lineage: main.Branch, target: n.task.Target, end: archived.Last(main.Timeline)}
	g.floor = max(root.Horizons[main.Branch], main.Fork, main.Begin, 1)
	for _, child := range root.Lines {
		if child.Parent == main.Branch {
			g.floor = max(g.floor, child.Fork)
		}
	}
	for _, r := range root.Named {
		var b command.NamedBranch
		if err := json.Unmarshal(r.Record, &b); err != nil {
			return goal{}, fmt.Errorf("lineage %d in the object store: %w", r.Branch, err)
		}
		if b.Parent == main.Branch {
			g.floor = max(g.floor, b.Fork)
		}
	}
	onBranch := len(root.Named) > 0
	onOtherLineage := !slices.Contains([]uint32{0, main.Branch}, g.target.Branch)
	if onBranch || onOtherLineage {
		g.target = pageapi.Target{LSN: g.floor}
	}
	if g.target.Time != nil {
		g.floor = max(g.floor, root.ClockSetback)
	}
	for _, p := range root.Points {
		if g.target.Name != "" && p.Name == g.target.Name && !g.target.Before {
			g.target = pageapi.Target{LSN: p.LSN}
		}
	}
	return g, nil
}

var errGoalReached = errors.New("the target has been replayed")

// replay is a lineage whose WAL is ingested as it arrives.
type replay struct {
	goal     goal
	spool    *wal.Spool
	reader   *wal.Reader
	pipeline *ingest.Pipeline
}

// replayMain is like Download.Copy into a spool, but also ingests each whole segment. It returns errGoalReached once the
// task needs no more.
func (n *source) replayMain(ctx context.Context, root *backup.Root, main backup.BranchRecord, from pg.LSN, spool *wal.Spool) (pg.LSN, error) {
	system := root.SystemOf(main.Branch)
	archived := n.archiveOf(system.ID)
	history, err := historyOf(main)
	if err != nil {
		return 0, err
	}
	r := replay{spool: spool}
	r.goal, err = n.goalOf(root, main, archived.Inventory)
	if err != nil {
		return 0, err
	}
	if err := ingest.PassPageHeader(n.Store, main.Branch); err != nil {
		return 0, err
	}
	if err := r.checkGoal(ctx); err != nil {
		return 0, err
	}
	r.reader, err = wal.NewReader(spool.DurableWAL(), wal.ReaderOptions{
		SegmentSize: system.SegmentSize, Major: system.Major, SystemID: system.SystemID, History: &history, Growing: true,
	})
	if err != nil {
		return 0, err
	}
	n.SetMajor(main.Branch, system.Major)
	r.pipeline, err = ingest.Open(n.Store, ingest.Options{Branch: main.Branch, Major: system.Major})
	if err != nil {
		return 0, err
	}
	defer r.pipeline.Close()
	r.reader.Seek(max(r.pipeline.Progress().Resume, main.Begin))
	archived.AheadTo = r.goal.target.LSN
	defer func() { archived.AheadTo = 0 }()
	end, err := archived.Copy(ctx, history, from, ^pg.LSN(0), func(at pg.LSN, p []byte) error {
		if err := spool.Append(at, p); err != nil {
			return err
		}
		if system.SegmentSize.Offset(at+pg.LSN(len(p))) != 0 {
			return nil
		}
		return r.ingest(ctx)
	})
	if err != nil {
		return 0, err
	}
	return end, r.ingest(ctx)
}

// ingest replays what the spool has. It keeps that WAL until the next call, since a restore needs its target's segment.
func (r *replay) ingest(ctx context.Context) error {
	durable, err := r.spool.Sync()
	if err != nil {
		return err
	}
	resume := r.pipeline.Progress().Resume
	if durable <= resume {
		return nil
	}
	if _, err := r.spool.Trim(resume - 1); err != nil {
		return err
	}
	if err := r.pipeline.Drain(ctx, r.reader); err != nil {
		return fmt.Errorf("could not replay WAL: %w", err)
	}
	return r.checkGoal(ctx)
}

func (r *replay) checkGoal(ctx context.Context) error {
	reached, err := r.goal.reached(ctx)
	if reached {
		return errGoalReached
	}
	return err
}
