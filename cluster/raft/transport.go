package raft

import (
	"fmt"

	"github.com/hashicorp/raft"
)

// checkedTransport counts a response only if it comes from the server that was called. After nodes have moved, the last
// known address of one may belong to another, whose vote or acknowledgment would then count twice.
type checkedTransport struct {
	*raft.NetworkTransport
	addresses addresses
	log       raft.LogStore
	rests     *rests
	screened  <-chan raft.RPC // see Raft.screen
}

// Consumer implements raft.Transport.
func (t checkedTransport) Consumer() <-chan raft.RPC { return t.screened }

// AppendEntries implements raft.Transport.
func (t checkedTransport) AppendEntries(id raft.ServerID, at raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	req, err := identifyPrevious(t.log, req)
	if err != nil {
		return err
	}
	return t.rests.pace(id, req, resp, func() error {
		return t.call(id, &resp.RPCHeader, func() error { return t.NetworkTransport.AppendEntries(id, at, req, resp) })
	})
}

// AppendEntriesPipeline implements raft.Transport. It declines, after the rest that rest.go describes.
//
// The pipeline of hashicorp/raft 1.7.3 stalls for good if a follower refuses an entry while the next is in flight, as one
// with a full disk does. That follower then gets nothing more from this leader, and the leader cannot be shut down.
func (t checkedTransport) AppendEntriesPipeline(id raft.ServerID, _ raft.ServerAddress) (raft.AppendPipeline, error) {
	t.rests.rest(id)
	return nil, raft.ErrPipelineReplicationNotSupported
}

// RequestVote implements raft.Transport.
func (t checkedTransport) RequestVote(id raft.ServerID, at raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return t.call(id, &resp.RPCHeader, func() error { return t.NetworkTransport.RequestVote(id, at, req, resp) })
}

// RequestPreVote implements raft.WithPreVote.
func (t checkedTransport) RequestPreVote(id raft.ServerID, at raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return t.call(id, &resp.RPCHeader, func() error { return t.NetworkTransport.RequestPreVote(id, at, req, resp) })
}

func (t checkedTransport) call(id raft.ServerID, response *raft.RPCHeader, send func() error) error {
	address, err := t.addresses.ServerAddr(id)
	if err == nil && address == t.LocalAddr() { // a leader that receives its own heartbeat steps down
		return fmt.Errorf("the last known address of node %s now belongs to this node", id)
	}
	if err := send(); err != nil {
		return err
	}
	if len(response.ID) > 0 && raft.ServerID(response.ID) != id {
		return fmt.Errorf("the last known address of node %s now belongs to node %s", id, response.ID)
	}
	return nil
}
