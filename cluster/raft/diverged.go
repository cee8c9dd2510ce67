package raft

import (
	"sync"

	"github.com/hashicorp/raft"
)

// Diverged returns a channel that is closed if another node leads although this one is the only voter. Its log was then
// set back to before the others got their votes. Raft cannot repair that: the node has committed entries on its own,
// possibly with the index and term of other entries in the leader's log.
func (r *Raft) Diverged() <-chan struct{} { return r.diverged }

// watchDivergence uses an observer's filter, which runs before the leader's entries can change the configuration.
func (r *Raft) watchDivergence() {
	r.diverged = make(chan struct{})
	r.reportDiverged = sync.OnceFunc(func() { close(r.diverged) })
	r.raft.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		change, ok := o.Data.(raft.LeaderObservation)
		if ok && change.LeaderID != "" && string(change.LeaderID) != r.opt.ID && r.Alone() {
			r.reportDiverged()
		}
		return false
	}))
}
