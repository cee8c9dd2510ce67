package raft

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"everpage/cluster/link"
	"everpage/wal/retry"
)

// succeed has this node stand for election soon after the leader's process has ended, until ctx does. Else the voters
// would wait until the leader was silent for Options.Timeout, and for a random time up to as long. A process that has
// ended is known by its connections, which end with it, and by its port, where nobody listens.
func (r *Raft) succeed(ctx context.Context, ended <-chan struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-ended:
		}
		began := time.Now()
		leader, turn := r.successor()
		if turn < 0 {
			continue
		}
		// A leader that lives is heard meanwhile. One voter stands after the other, since votes for several at once may elect nobody.
		if retry.Sleep(ctx, r.opt.Timeout/5+time.Duration(turn)*r.opt.Timeout/10) != nil {
			return
		}
		if now := r.Leader(); (now == "" || now == leader.ID) && r.raft.LastContact().Before(began) && r.refuses(ctx, leader.Address) {
			r.opt.Logger.Info("the leader's process has exited; starting an election", "leader", leader.ID)
			r.stand()
		}
	}
}

// successor is the leader, and how many other voters stand before this node when it is gone: -1 if this node leads, has no vote, or knows of no leader.
func (r *Raft) successor() (leader Server, turn int) {
	servers, err := r.Servers()
	i := slices.IndexFunc(servers, func(s Server) bool { return s.ID == r.Leader() && s.ID != r.opt.ID })
	if err != nil || i < 0 {
		return leader, -1
	}
	leader = servers[i]
	if r.opt.AddressOf != nil {
		leader.Address = cmp.Or(r.opt.AddressOf(leader.ID), leader.Address)
	}
	servers = slices.DeleteFunc(servers, func(s Server) bool { return !s.Voter || s.ID == leader.ID })
	slices.SortFunc(servers, func(x, y Server) int { return cmp.Compare(x.ID, y.ID) })
	return leader, slices.IndexFunc(servers, func(s Server) bool { return s.ID == r.opt.ID })
}

// refuses tells whether a machine answers that nobody listens at an address.
func (r *Raft) refuses(ctx context.Context, address string) bool {
	ctx, cancel := context.WithTimeout(ctx, r.opt.Timeout/5)
	defer cancel()
	conn, err := link.OrSystem(r.opt.Network).DialContext(ctx, "tcp", address)
	if err == nil {
		conn.Close()
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}
