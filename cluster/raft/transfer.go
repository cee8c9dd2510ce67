package raft

// This file transfers leadership.
//
// hashicorp/raft 1.7.3 leaves a request in the queue of a follower that is too slow for a transfer. A second transfer then
// blocks on that queue, for good if the leader steps down meanwhile, and the node refuses all entries whenever it leads
// again. See https://github.com/hashicorp/raft/issues/696. The queues last for one term, so the library gets one attempt
// in each.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"everpage/wal/retry"
)

type transfers struct {
	mu       retry.Mutex // held during a transfer
	failedIn uint64      // the term in which the last one of the library has failed
}

// Transfer transfers leadership to another voter, if there is one.
func (r *Raft) Transfer(ctx context.Context) error {
	servers, err := r.Servers()
	if err != nil {
		return err
	}
	others := slices.DeleteFunc(servers, func(s Server) bool { return s.ID == r.opt.ID || !s.Voter })
	if len(others) == 0 {
		return errors.New("there is no other voter")
	}
	return r.transfer(ctx, others, r.raft.LeadershipTransfer)
}

// TransferTo transfers leadership to the given voter.
func (r *Raft) TransferTo(ctx context.Context, id string) error {
	servers, err := r.Servers()
	if err != nil {
		return err
	}
	i := slices.IndexFunc(servers, func(s Server) bool { return s.ID == id && s.Voter })
	if i < 0 {
		return fmt.Errorf("node %s is not a voter and cannot become the leader", id)
	}
	begin := func() raft.Future {
		return r.raft.LeadershipTransferToServer(raft.ServerID(id), raft.ServerAddress(servers[i].Address))
	}
	return leadership(r.transfer(ctx, servers[i:i+1], begin))
}

// transfer hands leadership to one of the candidates. begin starts the library's transfer.
func (r *Raft) transfer(ctx context.Context, candidates []Server, begin func() raft.Future) error {
	r.transfers.mu.Lock()
	defer r.transfers.mu.Unlock()
	if !r.Leads() {
		return raft.ErrNotLeader
	}
	if r.Term() == r.transfers.failedIn {
		return r.callElection(ctx, candidates)
	}
	err := r.wait(ctx, begin())
	if err != nil {
		r.transfers.failedIn = r.Term()
	}
	return err
}

// callElection makes the first candidate that responds stand for election. New entries are not held back, so it may lose.
// The term ends all the same.
func (r *Raft) callElection(ctx context.Context, candidates []Server) (err error) {
	term := r.Term()
	for _, s := range candidates {
		err = r.wait(ctx, timeoutNow{r, s})
		if err == nil || ctx.Err() != nil {
			break
		}
	}
	if err != nil {
		return fmt.Errorf("could not transfer leadership: %w", err)
	}
	for began := time.Now(); r.Term() == term; {
		if time.Since(began) > r.opt.Timeout {
			return errors.New("could not transfer leadership: no election has begun")
		}
		if err := retry.Sleep(ctx, 10*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// timeoutNow is the future of a request that a voter stand for election.
type timeoutNow struct {
	from *Raft
	to   Server
}

// Error sends the request.
func (t timeoutNow) Error() error {
	request := &raft.TimeoutNowRequest{RPCHeader: t.from.header()}
	return t.from.transport.TimeoutNow(raft.ServerID(t.to.ID), raft.ServerAddress(t.to.Address), request, &raft.TimeoutNowResponse{})
}
