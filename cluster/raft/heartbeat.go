package raft

// This file enforces one rule: only Raft's main loop changes its term and its state.
//
// hashicorp/raft 1.7.3 handles a heartbeat on the goroutine of its connection, so that a slow disk does not delay the
// response. If that heartbeat deposes this node, the leader's loop does not notice, and appends its next entry under the
// term of the new leader. Two logs then have different entries with the same index and term, which Raft never repairs.
// See https://github.com/hashicorp/raft/issues/695.
//
// So all heartbeats go to the main loop. Those that can change nothing are answered beforehand.

import (
	"context"

	"github.com/hashicorp/raft"
)

// SetHeartbeatHandler implements raft.Transport. It ignores Raft's handler.
func (t checkedTransport) SetHeartbeatHandler(func(raft.RPC)) {}

// receiveHeartbeat passes a heartbeat to a queue of the main loop, unless ctx ends first.
func (r *Raft) receiveHeartbeat(ctx context.Context, rpc raft.RPC, queue chan<- raft.RPC) {
	req := rpc.Command.(*raft.AppendEntriesRequest)
	if !r.follows(req) {
		select {
		case queue <- rpc:
		case <-ctx.Done():
			rpc.Respond(nil, raft.ErrRaftShutdown)
		}
		return
	}
	// The main loop only notes the time of the contact. One heartbeat in the queue is enough for that.
	select {
	case queue <- raft.RPC{Command: req, RespChan: make(chan raft.RPCResponse, 1)}:
	default:
	}
	rpc.Respond(&raft.AppendEntriesResponse{RPCHeader: r.header(), Term: req.Term, LastLog: r.raft.LastIndex(), Success: true}, nil)
}

// follows reports whether this node already follows the sender of a request, in the request's term.
func (r *Raft) follows(req *raft.AppendEntriesRequest) bool {
	leader := r.Leader()
	return leader != "" && leader == string(req.ID) && r.raft.State() == raft.Follower && r.Term() == req.Term
}

// header identifies this node in a message that Raft itself has not made.
func (r *Raft) header() raft.RPCHeader {
	id := raft.ServerID(r.opt.ID)
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: r.transport.EncodePeer(id, r.transport.LocalAddr())}
}
