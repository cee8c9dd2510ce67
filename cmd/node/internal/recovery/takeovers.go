package recovery

import (
	"context"

	"everpage/backup"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/objectstore"
	"everpage/cmd/node/internal/succession"
)

// recoverTakeOvers restores the fence. It runs after the lineages are recovered, and before the primary is attached.
func (n *source) recoverTakeOvers(ctx context.Context, root *backup.Root) error {
	takeOvers, err := objectstore.TakeOversOf(root)
	if err != nil || takeOvers.Epoch == 0 {
		return err
	}
	if main := n.Cluster.State().Branch(0); main != nil {
		history, err := follow.HistoryOf(main)
		if err != nil {
			return err
		}
		for _, fork := range succession.Forks(history) {
			if fork.TakeOver != "" && fork.TakeOver == takeOvers.Pending.ID { // the archive is newer than the root
				takeOvers = takeOvers.Completed(fork.To)
			}
		}
	}
	if takeOvers.Pending.ID != "" {
		n.Log.Warn(`a take-over is pending, so the old primary stays fenced; see "everpage doctor"`, "successor", takeOvers.Pending.Holder)
	}
	_, err = n.Cluster.Propose(ctx, &command.RecoverTakeOvers{TakeOvers: takeOvers})
	return err
}
