package lead

// This file takes the lead from a node that has another object store than the cluster's, or none. Only a leader archives
// WAL and writes roots.
//
// If no voter has the store, as may be with two nodes, another node gets a vote together with the lead. It then takes the
// surplus vote back. A leader does not demote itself: if it crashed meanwhile, neither of two nodes could be elected.

import (
	"context"
	"errors"
	"slices"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/raft"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/reconcile"
)

const (
	surveyEvery = 5 * time.Second
	// voteAfter is how long a leader waits for a voter with the store, so that a rolling restart moves no vote.
	voteAfter = 30 * time.Second
)

// handover is the progress of a leader without the cluster's store.
type handover struct {
	since time.Time // zero while it has the store
	tried time.Time
	err   error // of that attempt
}

func (l *leader) leaveIfWrongStore(ctx context.Context, s *cluster.State) error {
	h := &l.handover
	if s.StoreMark == "" || !l.opt.LacksStore() {
		*h = handover{}
		return l.trimVotes(ctx, s)
	}
	if h.since.IsZero() {
		h.since = time.Now()
	}
	if time.Since(h.tried) >= l.opt.Duties.Scale(surveyEvery) {
		h.err = l.handOver(ctx, s)
		h.tried = time.Now()
	}
	return h.err
}

func (l *leader) survey(ctx context.Context) (holders, others []string) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	return reconcile.Nodes{Cluster: l.cluster, Peers: l.opt.Peers}.Survey(ctx)
}

func (l *leader) handOver(ctx context.Context, s *cluster.State) error {
	const message = "this node does not have the cluster's object store; transferring leadership to a node that has it"
	servers, err := l.cluster.Servers()
	if err != nil {
		return err
	}
	holders, _ := l.survey(ctx)
	servers = slices.DeleteFunc(servers, func(x raft.Server) bool { return !slices.Contains(holders, x.ID) || s.Node(x.ID) == nil })
	for _, x := range servers {
		if mayLead(s, x) {
			l.log.Warn(message, "to", s.Node(x.ID).Name)
			return l.cluster.TransferLeadership(ctx, x.ID)
		}
	}
	mayGiveVote := s.Source.ID == "" && time.Since(l.handover.since) >= l.opt.Duties.Scale(voteAfter)
	for _, x := range servers {
		if mayGiveVote && s.Node(x.ID).State == command.Active {
			l.log.Warn(message, "to", s.Node(x.ID).Name)
			return cluster.PromoteToLeader(ctx, l.cluster, x)
		}
	}
	return duty.WithRemedy(errors.New("no WAL is archived, because no node that can lead has the cluster's object store"),
		"restart this node with that object store as --store")
}

// mayLead reports whether a node can take the lead of a source as it is.
func mayLead(s *cluster.State, x raft.Server) bool {
	if h := s.Source.Host(x.ID); h != nil {
		return !h.Leaving && fsm.Serves(s.Map, x.ID)
	}
	return x.Voter
}

// trimVotes makes the number of voters odd again after a handover. It looks once in each leadership and for each mark,
// because a copy of a full store has the mark until there is room for a new one.
func (l *leader) trimVotes(ctx context.Context, s *cluster.State) error {
	if l.trimmedFor == s.StoreMark || s.Source.ID != "" || s.StoreMark == "" {
		return nil
	}
	servers, err := l.cluster.Servers()
	if err != nil {
		return err
	}
	voters := slices.DeleteFunc(servers, func(x raft.Server) bool { return !x.Voter })
	if len(voters)%2 == 0 {
		_, others := l.survey(ctx)
		if l.cluster.State().StoreMark != s.StoreMark { // a renewal has deleted the mark, so the survey is repeated
			return nil
		}
		if i := slices.IndexFunc(voters, func(x raft.Server) bool { return slices.Contains(others, x.ID) }); i >= 0 {
			err = cluster.DemoteSurplus(ctx, l.cluster, voters[i].ID)
		}
	}
	if err == nil {
		l.trimmedFor = s.StoreMark
	}
	return err
}
