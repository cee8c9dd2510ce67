package recovery

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"time"

	"everpage/backup"
	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/keptstore"
	"everpage/cmd/node/internal/objectstore"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// Target is the empty source that a backup is recovered into.
type Target struct {
	Dir          string // of the source
	Spool        string // of it, where WAL goes
	SpoolReserve int64  // how much of a segment's disk space is taken at once; 0: all of it
	Pack         string // of it, for what is read from the object store
	Objects      store.Store
	Cluster      *cluster.Cluster
	Store        *chunk.Store
	Registry     *objectstore.Registry
	Kept         *keptstore.Store
	Connector    stream.Connector
	Log          *slog.Logger
	// SetMajor lets Store redo the pages of a lineage that the cluster does not know yet.
	SetMajor func(lineage uint32, major pg.Major)
}

// source recovers one source.
type source struct {
	Target
	node       string
	nextBranch uint32
	origin     origin
	readOnly   bool
	temporary  bool  // no primary will supply what the backup lacks
	task       *Task // nil unless the node is temporary
	attempt    Attempt

	contents *backup.Contents
	reach    *backup.Reach
	checked  map[backup.Layer]error // the layers that were read in advance, with their damage
	salvage  backup.Salvage
	archives []*archive.Download // one for each history
	losses   []objectstore.Loss
	stranded []objectstore.StrandedWAL
}

// from recovers what a root says.
func (n *source) from(ctx context.Context, root *backup.Root) (err error) {
	var lines []backup.BranchRecord
	if root.Complete() {
		lines, err = n.recoverHistory(ctx, root)
	}
	if errors.Is(err, errNoLineage) && len(root.Sources) > 0 { // the default source cannot be skipped for the others
		n.lose(objectstore.Loss{Text: err.Error()})
		root.Branches = nil
	}
	if !root.Complete() {
		err = errors.Join(n.recoverRetention(ctx, root), n.recoverNamed(ctx, root, nil)) // it leaves out all branches
	}
	if err != nil {
		return err
	}
	if err := n.saveDamage(); err != nil {
		return err
	}
	switch {
	case root.Complete():
	case root.Conninfo != "":
		n.Log.Warn("the source had no complete backup yet, and is recovered without history; it takes a new base backup", "primary", root.Primary)
	case root.SystemID != 0 || n.Cluster.State().InUse():
		n.Log.Warn("the source had no complete backup, and is recovered without history")
	}
	sender, err := n.recoverTakeOvers(ctx, root)
	if err != nil {
		return err
	}
	if sender == "" {
		if err := n.recoverPrimary(ctx, root); err != nil {
			return err
		}
	}
	if err := n.recoverSender(ctx, root, sender); err != nil {
		return err
	}
	if err := n.recoverDeleted(ctx, lines); err != nil {
		return err
	}
	if root.Removed && n.Cluster.State().InUse() {
		n.Log.Warn(fmt.Sprintf(`the source was removed; its data is deleted in 24 hours unless "everpage source rm %s --undo" restores it`, n.Cluster.State().SourceName()))
		_, err = n.Cluster.Propose(ctx, &command.RemoveSource{Force: true})
	}
	return err
}

// recoverLines lists the branches that the store gives back, each after the one that it forked off, and which of them is main. One that forked off is made anew
// out of its parent and its WAL where its own backup was not whole.
func recoverLines(root *backup.Root, resume map[uint32]chunk.Progress) (lines []backup.BranchRecord, main uint32, err error) {
	all := root.Lines
	if len(all) == 0 { // of a release that knew one branch
		for branch := range resume {
			main = max(main, branch)
		}
		p, ok := resume[main]
		if !ok {
			return nil, 0, errors.New("the object store has no complete backup of any lineage")
		}
		l := backup.BranchRecord{Branch: main, Timeline: root.History.Timeline, Start: p.Start}
		if len(root.History.Parents) > 0 {
			l.History = root.History.Format()
		}
		return []backup.BranchRecord{l}, main, nil
	}
	have := map[uint32]bool{}
	for _, l := range all {
		if _, ok := resume[l.Branch]; ok || have[l.Parent] {
			have[l.Branch] = true
			lines = append(lines, l)
			if root.Main == 0 || main != root.Main {
				main = l.Branch
			}
		}
	}
	if main == 0 {
		return nil, 0, errors.New("the object store has no complete backup of any lineage")
	}
	return lines, main, nil
}

// recoverState has the new cluster agree on what the root says.
func (n *source) recoverState(ctx context.Context, root *backup.Root, lines []backup.BranchRecord, main uint32, ends map[uint32]pg.LSN) error {
	for _, l := range lines {
		if _, err := n.Cluster.Propose(ctx, &command.SetBranch{
			Number:           l.Branch,
			Parent:           l.Parent,
			Fork:             l.Fork,
			Timeline:         l.Timeline,
			History:          l.History,
			Start:            l.Start,
			Begin:            l.Begin,
			Imported:         true,
			Main:             l.Branch == main,
			NextTimeline:     root.NextTimeline,
			NextBranch:       max(n.nextBranch, l.Branch+1),
			System:           systemOf(l),
			Kind:             root.Kind,
			ExpiredTimelines: l.ExpiredTimelines,
		}); err != nil {
			return err
		}
	}
	if err := n.Registry.Restore(ctx, root); err != nil {
		return err
	}
	if err := n.recoverNamed(ctx, root, ends); err != nil { // before the horizons, which may have passed their forks
		return err
	}
	if err := n.recoverHorizon(ctx, root, main); err != nil {
		return err
	}
	return n.recoverFiles(ctx, root)
}

func (n *source) recoverRetention(ctx context.Context, root *backup.Root) error {
	_, err := n.Cluster.Propose(ctx, &command.SetRetention{Retention: root.Retention, Bytes: root.RetentionBytes, Keep: command.Keep(root.Keep), Changes: command.KeepAll})
	return err
}

// recoverDeleted marks what was deleted, and can still be brought back.
func (n *source) recoverDeleted(ctx context.Context, lines []backup.BranchRecord) error {
	for _, l := range lines {
		if l.Deleted {
			if _, err := n.Cluster.Propose(ctx, &command.DropHistory{Branch: l.Branch, Force: true}); err != nil {
				return err
			}
		}
	}
	return nil
}

// systemOf is whose history begins with a line, as the cluster has it; nil: that of what is followed.
func systemOf(l backup.BranchRecord) *command.System {
	if l.System == nil {
		return nil
	}
	return &command.System{SystemIdentifier: l.System.SystemID, Major: l.System.Major, WALSegmentSize: uint32(l.System.SegmentSize), Place: l.System.Place}
}

// recoverHorizon has the new cluster agree on where history begins, on how long it is kept, on the leases of clones and on the kept points.
func (n *source) recoverHorizon(ctx context.Context, root *backup.Root, main uint32) error {
	if err := n.recoverLeases(ctx, root); err != nil {
		return err
	}
	if err := n.skipLeaseNumbers(ctx, main); err != nil {
		return err
	}
	if err := n.recoverRetention(ctx, root); err != nil {
		return err
	}
	for _, p := range root.Points {
		if n.Cluster.State().Branch(p.Branch) == nil {
			n.Log.Warn("could not recover a kept point: the object store has no complete backup of its lineage", "name", p.Name, "branch", p.Branch)
		} else if _, err := n.Cluster.Propose(ctx, &command.AddPoint{Point: command.Point(p)}); err != nil {
			return fmt.Errorf("kept point %s: %w", p.Name, err)
		}
	}
	// A parent's horizon can pass a fork only after the child's has.
	branches := slices.Clone(n.Cluster.State().Branches)
	for _, b := range n.Cluster.State().Named {
		branches = append(branches, fsm.Branch{Number: b.Number})
	}
	for _, b := range slices.Backward(branches) {
		if err := n.recoverExpiry(ctx, root, b.Number); err != nil {
			return err
		}
		h := root.Horizons[b.Number]
		if h == 0 {
			continue
		}
		_, err := n.Cluster.Propose(ctx, &command.PlanHorizon{Branch: b.Number, LSN: h})
		if err == nil {
			_, err = n.Cluster.Propose(ctx, &command.ApplyHorizon{Branch: b.Number, LSN: h})
		}
		if _, refused := errors.AsType[*cluster.RejectedError](err); refused && b.Number != main {
			n.Log.Warn("could not recover the horizon of a lineage", "branch", b.Number, "reason", err)
		} else if err != nil {
			return err
		}
	}
	return n.recoverMountHistory(ctx, root)
}

// recoverExpiry marks a lineage that had expired. If that is refused, reads of its pruned pages still fail.
func (n *source) recoverExpiry(ctx context.Context, root *backup.Root, branch uint32) error {
	if !slices.ContainsFunc(root.Lines, func(l backup.BranchRecord) bool { return l.Branch == branch && l.Expired }) {
		return nil
	}
	_, err := n.Cluster.Propose(ctx, &command.ExpireLineage{Branch: branch})
	if _, refused := errors.AsType[*cluster.RejectedError](err); refused {
		n.Log.Warn("could not recover the expiry of a lineage", "branch", branch, "reason", err)
		return nil
	}
	return err
}

// leaseNumbersSkipped is far more than the leases that a root can lack.
const leaseNumbersSkipped = 100_000

// skipLeaseNumbers keeps the new cluster from reusing the numbers of leases that the root lacks. Their holders would
// otherwise renew and end the leases of others. The clock separates two recoveries from the same root.
func (n *source) skipLeaseNumbers(ctx context.Context, main uint32) error {
	number := max(n.Cluster.State().NextLease+leaseNumbersSkipped, uint64(time.Now().Unix()))
	if _, err := n.Cluster.Propose(ctx, &command.Lease{Number: number, Branch: main, LSN: math.MaxUint64, Seconds: 1}); err != nil {
		return err
	}
	_, err := n.Cluster.Propose(ctx, &command.EndLeases{Leases: []uint64{number}})
	return err
}

// recoverFiles has the new cluster know the configuration files that the old one knew.
func (n *source) recoverFiles(ctx context.Context, root *backup.Root) error {
	if root.Files == nil {
		return nil
	}
	var versions []command.FilesVersion
	if err := json.Unmarshal(root.Files, &versions); err != nil {
		return fmt.Errorf("configuration files in the object store: %w", err)
	}
	for _, v := range versions {
		var refused *cluster.RejectedError
		if _, err := n.Cluster.Propose(ctx, &command.KeepFiles{FilesVersion: v}); errors.As(err, &refused) { // of a branch that is not there any more
			n.Log.Warn("could not recover a version of the configuration files", "branch", v.Branch, "lsn", v.LSN, "reason", err)
		} else if err != nil {
			return err
		}
	}
	return nil
}
