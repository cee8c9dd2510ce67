package replicate

// This file reports lost shards. A shard is lost if no node has a complete copy, and its layers in the object store end
// before the versions that its new owner has. A page store ingests WAL only once, so waiting never closes that gap.
//
// A recovery closes it, because it replays the archived WAL for all shards. That WAL does not expire meanwhile: it is
// kept from the end of the uploaded metadata, which never passes the layers of any shard.
//
// A whole history is lost if no host has the metadata of its base backup. The remedies are the same.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/survey"
	"everpage/wal/pg"
)

const (
	recoveryRemedy = `a recovery rebuilds lost shards from the archived WAL: run "everpage backup now", which may report an incomplete backup; ` +
		`wait until "everpage info" on the leader shows that the object store reaches the end of each lineage; ` +
		`stop all nodes and move their data directories aside; then start one with --recover, and let the others join`
	newHistoryRemedy = `start any node that is down; otherwise this history is lost, because it has no complete backup: ` +
		`run "everpage attach CONNINFO --new-history" if it is the current one, and then drop it with "everpage history drop %d"`
)

// errNoReplica says that every other replica has denied having a shard, or that there is none.
var errNoReplica = errors.New("no other node has a complete replica")

// lostError describes the versions of a shard that neither a node nor a layer has.
type lostError struct {
	shard    placement.Shard
	branch   uint32
	from, to pg.LSN
	remedy   string
}

func (e *lostError) Error() string {
	return fmt.Sprintf("shard %d has lost its last replica: its page versions of lineage %d from %s to %s are neither on a running node nor in the object store",
		e.shard, e.branch, e.from, e.to)
}

// checkLost returns a *lostError if waiting is futile for a shard that no other node could supply.
func (n *Replicas) checkLost(branch uint32, p placement.Place) error {
	s := n.cluster.State()
	b := s.Branch(branch)
	if b == nil || p.Chunk != (placement.Chunk{}) || !isSenior(s.Map[p.Shard], n.cluster.ID()) {
		return nil
	}
	manifest, _ := s.Manifest(branch, p.Shard)
	stored := max(manifest.LSN, b.Fork)
	have := n.coverage(branch, p)
	if have.Complete || have.From <= stored {
		return nil
	}
	return &lostError{shard: p.Shard, branch: branch, from: max(stored, b.Start), to: have.From, remedy: remedyFor(s, branch)}
}

// checkHistories fails if this node waits for a history that every other host denies having.
func (n *Replicas) checkHistories(ctx context.Context, s *cluster.State) error {
	for _, b := range s.Branches {
		_, here := n.store.Progress(b.Number)
		if here || b.Parent != 0 || !b.Imported || b.Dropped != 0 {
			continue
		}
		peers := survey.Ask(ctx, n.peers, n.cluster, b.Number)
		if len(peers.In(survey.Absent)) == len(peers) {
			lost := fmt.Errorf("the history of lineage %d has lost its last replica: no host has it", b.Number)
			lost = duty.WithLosses(lost, duty.Loss{Branch: b.Number, Description: "no host has its history"})
			return duty.WithRemedy(lost, remedyFor(s, b.Number))
		}
	}
	return nil
}

func remedyFor(s *cluster.State, branch uint32) string {
	if hasBaseBackup(s, branch) {
		return recoveryRemedy
	}
	if line := s.Line(branch); len(line) > 0 {
		branch = line[0].Number // the whole history goes with its first lineage
	}
	return fmt.Sprintf(newHistoryRemedy, branch)
}

// isSenior reports whether no other replica is better placed to complete a shard than a node's. One that serves it, or
// that has joined earlier, may still be downloading it.
func isSenior(a placement.Assignment, node string) bool {
	if serving := a.Serving(); len(serving) > 0 {
		return slices.Equal(serving, []string{node})
	}
	own := a.Replica(node)
	return own != nil && !slices.ContainsFunc(a.Replicas, func(r placement.Replica) bool { return r.Since < own.Since })
}

// hasBaseBackup reports whether the object store has the beginning of a lineage's history.
func hasBaseBackup(s *cluster.State, branch uint32) bool {
	return slices.ContainsFunc(s.Line(branch), func(b *fsm.Branch) bool {
		end, _ := s.BackedUp(b.Number)
		return b.Parent == 0 && end != 0
	})
}

// lostLineages is the error of a shard that is lost in one or more lineages.
type lostLineages []*lostError

func (l lostLineages) Error() string { return l[0].Error() }

// summarizeLosses describes the first lost shard and names the others. It ignores empty entries.
func summarizeLosses(shards []lostLineages) error {
	shards = slices.DeleteFunc(shards, func(l lostLineages) bool { return len(l) == 0 })
	if len(shards) == 0 {
		return nil
	}
	slices.SortFunc(shards, func(a, b lostLineages) int { return cmp.Compare(a[0].shard, b[0].shard) })
	first := shards[0][0]
	var err error = first
	for _, other := range shards[1:] {
		err = fmt.Errorf("%w; likewise shard %d", err, other[0].shard)
	}
	var losses []duty.Loss
	for _, e := range slices.Concat(shards...) {
		losses = append(losses, duty.Loss{Branch: e.branch, Description: fmt.Sprintf("shard %d has lost its last replica", e.shard)})
	}
	return duty.WithRemedy(duty.WithLosses(err, losses...), first.remedy)
}
