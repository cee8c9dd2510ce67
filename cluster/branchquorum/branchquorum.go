// Package branchquorum holds the decisions of the commit protocol of branches, as pure functions. SQL endpoints
// and nodes supply the I/O, and the package's tests run the same functions in a simulation.
//
// The protocol maintains these invariants:
//
//  1. A commit returns only when a majority of the source's replicas has it, and all of the branch before it.
//  2. An epoch's end includes every commit that has returned, unless acceptors were removed by force.
//  3. No node ingests WAL beyond the end that its epoch has or will get.
//
// An epoch has one writer, so of two copies of its WAL one is a prefix of the other, and an LSN describes a copy.
package branchquorum

import (
	"maps"
	"slices"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// Reached returns the highest LSN that a majority of n nodes has reached, given the positions of some or all of them.
// It returns 0 if there are too few positions.
func Reached(positions []pg.LSN, n int) pg.LSN {
	i := len(positions) - command.Majority(n)
	if i < 0 {
		return 0
	}
	return slices.Sorted(slices.Values(positions))[i]
}

// Writable reports whether acceptors may acknowledge WAL of an epoch, which may be nil. An epoch's acceptors never
// change, so it has to end when the source gets more replicas than that.
func Writable(e *command.Epoch, replicas int) bool {
	return e != nil && !e.Fenced && len(e.Acceptors) >= replicas
}

// Prerequisite returns the LSN up to which a node must have a branch before it accepts WAL of an epoch; 0 if there is
// none. Commits depend on the earlier epochs, which may have had fewer or other acceptors.
func Prerequisite(b *command.NamedBranch, e *command.Epoch) pg.LSN {
	if e.Base == b.Fork {
		return 0
	}
	return e.Base
}

// IngestLimit returns the LSN up to which an epoch's WAL may become page versions. e may be nil.
//
// Ingest pauses between the fence and the end, so that a vote covers all that its node ingests. After a forced removal,
// the end can precede committed WAL that the node has copied since it voted.
func IngestLimit(e *command.Epoch, committed pg.LSN) pg.LSN {
	if e != nil && (e.Fenced || e.End != 0) {
		return e.End
	}
	return committed
}

// MayVote reports whether a node may state where its copy of an epoch ends. A node that has lost WAL which it has
// acknowledged must abstain: it may be the only voter from the majority that a commit relied on.
func MayVote(durable, acknowledged pg.LSN) bool { return durable >= acknowledged }

// Votes maps the IDs of nodes to the ends of their copies of an epoch. A node without any of its WAL votes 0.
type Votes map[string]pg.LSN

// Furthest returns a node with the longest copy, and the end of that copy.
func (v Votes) Furthest() (node string, end pg.LSN) {
	for _, id := range slices.Sorted(maps.Keys(v)) {
		if v[id] > end {
			node, end = id, v[id]
		}
	}
	return node, end
}

// of returns the votes of some nodes, in ascending order.
func (v Votes) of(nodes []string) (ends []pg.LSN) {
	for _, node := range nodes {
		if end, voted := v[node]; voted {
			ends = append(ends, end)
		}
	}
	slices.Sort(ends)
	return ends
}

// Bound returns an LSN that includes every commit which returned before the votes were requested. It returns false if
// too few acceptors have voted.
func Bound(e *command.Epoch, votes Votes) (pg.LSN, bool) {
	ends := votes.of(e.Acceptors)
	if len(ends) < e.Witnesses() {
		return 0, false
	}
	return ends[e.Witnesses()-1], true // any witnesses will do, so the slowest are taken
}

// Removable reports whether an open epoch can still end with all of its commits if a node is removed.
func Removable(e *command.Epoch, votes Votes, node string) bool {
	votes = maps.Clone(votes)
	delete(votes, node)
	_, ok := Bound(e, votes)
	return ok || !slices.Contains(e.Acceptors, node)
}

// Ballot describes how the end of a fenced epoch is decided.
type Ballot struct {
	Voters  []string
	Needed  int // voters whose copies must not extend beyond the end
	Holders int // voters whose copies must reach the end
}

// NewBallot returns the ballot for an epoch, given the source's current hosts.
func NewBallot(e *command.Epoch, hosts []string) Ballot {
	remaining := slices.DeleteFunc(slices.Clone(e.Acceptors), func(id string) bool { return !slices.Contains(hosts, id) })
	if len(remaining) < e.Witnesses() {
		// Too many acceptors were removed by force. Any host may have ingested more than the remaining ones have.
		return Ballot{Voters: hosts, Needed: len(hosts), Holders: min(len(hosts), e.Witnesses())}
	}
	return Ballot{Voters: remaining, Needed: e.Witnesses(), Holders: e.Witnesses()}
}

// End returns the end of the epoch, given votes that were cast after their nodes had applied the fence. It returns
// false if more nodes have to vote, or to copy WAL from the furthest.
func (b Ballot) End(votes Votes) (pg.LSN, bool) {
	ends := votes.of(b.Voters)
	if len(ends) < b.Needed {
		return 0, false
	}
	end := ends[len(ends)-b.Holders]
	return end, end >= ends[b.Needed-1]
}
