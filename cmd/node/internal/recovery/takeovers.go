package recovery

import (
	"context"
	"fmt"
	"slices"

	"everpage/backup"
	"everpage/cluster/command"
	"everpage/cmd/internal/keptfiles"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/objectstore"
	"everpage/cmd/node/internal/succession"
)

// recoverTakeOvers restores the fence. It runs after the lineages are recovered, and before the primary is attached. It returns
// the directory of "everpage primary" that sends the WAL of main, if there is one.
func (n *source) recoverTakeOvers(ctx context.Context, root *backup.Root) (sender string, _ error) {
	takeOvers, err := objectstore.TakeOversOf(root)
	if err != nil || takeOvers.Epoch == 0 {
		return "", err
	}
	var forks []succession.Fork
	if main := n.Cluster.State().Branch(0); main != nil {
		history, err := follow.HistoryOf(main)
		if err != nil {
			return "", err
		}
		forks = succession.Forks(history)
	}
	isSender := root.Sender != nil && root.Sender.Directory != ""
	for _, fork := range forks {
		if fork.TakeOver != "" && fork.TakeOver == takeOvers.Pending.ID { // the archive is newer than the root
			isSender = takeOvers.Pending.SendsWAL
			takeOvers = takeOvers.Completed(fork.To)
		}
	}
	if takeOvers.Pending.SendsWAL { // its machine tells whether it was completed
		takeOvers.Pending = command.TakeOver{}
	}
	if isSender && len(forks) > 0 && forks[len(forks)-1].TakeOver != "" {
		takeOvers = endingWith(takeOvers, forks[len(forks)-1], root.SystemID)
		sender = takeOvers.LastFollowed()
	}
	if takeOvers.Pending.ID != "" {
		n.Log.Warn(`a take-over is pending, so the old primary stays fenced; see "everpage doctor"`, "successor", takeOvers.Pending.Holder)
	}
	_, err = n.Cluster.Propose(ctx, &command.RecoverTakeOvers{TakeOvers: takeOvers})
	return sender, err
}

// endingWith makes the unattended take-over that has begun main the last one. The root may lack it. The root may also have later
// ones, whose forks the archive does not reach; their machines report those again.
func endingWith(t command.TakeOvers, last succession.Fork, system uint64) command.TakeOvers {
	if i := slices.Index(t.Followed, last.TakeOver); i >= 0 {
		t.Followed = t.Followed[:i]
	}
	t.Followed = append(slices.Clone(t.Followed), last.TakeOver)
	t.Timeline = last.To
	t.Unattended = system
	return t
}

// recoverSender has the nodes look for the latest directory of "everpage primary".
func (n *source) recoverSender(ctx context.Context, root *backup.Root, sender string) error {
	if root.Sender == nil || n.Cluster.State().Branch(0) == nil {
		return nil
	}
	kept, err := n.recoverKept(root.Sender.Kept)
	if err != nil {
		return err
	}
	_, err = n.Cluster.Propose(ctx, &command.RecoverPrimary{
		Cluster: root.Sender.Cluster, Earlier: root.Sender.Earlier, Awaited: root.Sender.Machines, Sender: sender, Primary: root.Primary, Kept: kept,
		System: command.System{SystemIdentifier: root.SystemID, Major: root.Major, WALSegmentSize: uint32(root.WALSegmentSize)},
	})
	return err
}

// recoverKept stores the kept files of a root, which may be nil, and returns their record.
func (n *source) recoverKept(stored *backup.Kept) (kept command.Kept, _ error) {
	if stored == nil {
		return kept, nil
	}
	kept.Directory = stored.Directory
	kept.Missing = stored.Names
	for _, name := range stored.Slots {
		kept.Slots = append(kept.Slots, command.KeptSlot{Name: name})
	}
	chunks, part := keptfiles.Split(keptfiles.Configuration, stored.Pack)
	for _, chunk := range chunks {
		if err := n.Kept.Put(chunk); err != nil {
			return kept, fmt.Errorf("could not store the kept files: %w", err)
		}
	}
	if len(chunks) > 0 {
		kept.Parts = []command.KeptPart{part}
	}
	return kept, nil
}
