package objectstore

import (
	"context"
	"time"

	"everpage/cluster/command"
)

// A branch that a recovery has cut short admits no clients. That is part of the cluster's state, so it holds on every
// node. The operator accepts the losses on the recovered node alone (losses.go), and this file tells the cluster.

// reopenTimeout bounds one attempt of reopenBranches.
const reopenTimeout = 5 * time.Second

// reopenBranches admits clients to the branches whose loss this node has recorded, once that record is gone.
func (o *Objects) reopenBranches(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, reopenTimeout)
	defer cancel()
	for _, b := range o.cluster.State().Named {
		if b.Loss.Node != o.cluster.ID() || len(o.Losses()) > 0 {
			continue
		}
		if _, err := o.cluster.Propose(ctx, &command.AcceptBranchLoss{Branch: b.Number}); err != nil {
			return // the next call tries again
		}
		o.opt.Log.Info("the loss of a branch's commits was accepted", "name", b.Subject())
	}
}
