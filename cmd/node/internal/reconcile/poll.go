package reconcile

// This file asks the other nodes whether their stores have a mark, and counts the answers. A majority is one of the members
// that have a store, or may have one because they are silent.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cluster/command"
	"everpage/cmd/node/internal/duty"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/retry"
)

const pollTimeout = 10 * time.Second

// Member is a node's own place in a cluster.
type Member interface {
	Cluster
	ID() string
	IsLeader() bool
	Term() uint64
	Alive(id string) (alive bool, since time.Time)
	PageAddress(id string) string
}

// Peers calls Identity.Find and Identity.Renew on other nodes.
type Peers interface {
	FindMark(ctx context.Context, address, mark string) (*pb.FindMarkResponse, error)
	RenewMark(ctx context.Context, address string) error
}

// Nodes are the hosts of a source, as one of them sees them. Those of the default source are all members.
type Nodes struct {
	Cluster Member
	Peers   Peers
}

type answer struct {
	*pb.FindMarkResponse        // nil if the node is silent
	name                 string // of the node
}

// tally sorts the other nodes by their answers.
type tally struct {
	found     []answer
	lacking   []answer // their stores do not have the mark
	storeless []answer
	silent    []string // names; these nodes or their stores have not answered
}

// poll asks for a mark until all nodes have answered, or enough.
func (n Nodes) poll(ctx context.Context, mark string, enough func(tally) bool) (t tally) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	members := n.Cluster.State().Nodes
	answers := make(chan answer, len(members))
	for _, member := range members {
		if member.ID != n.Cluster.ID() {
			t.silent = append(t.silent, member.Name)
			go func() { answers <- answer{n.ask(ctx, member.ID, mark), member.Name} }()
		}
	}
	for pending := len(t.silent); pending > 0 && !enough(t); pending-- {
		t.add(<-answers)
	}
	return t
}

// ask returns nil if a node is silent.
func (n Nodes) ask(ctx context.Context, node, mark string) *pb.FindMarkResponse {
	if alive, since := n.Cluster.Alive(node); !alive && !since.IsZero() {
		return nil
	}
	response, err := n.Peers.FindMark(ctx, n.Cluster.PageAddress(node), mark)
	if err != nil || response.Node != node { // another node may have its address by now
		return nil
	}
	return response
}

func (t *tally) add(a answer) {
	switch {
	case a.FindMarkResponse == nil:
		return
	case a.Store == "":
		t.storeless = append(t.storeless, a)
	case a.Found:
		t.found = append(t.found, a)
	default:
		t.lacking = append(t.lacking, a)
	}
	t.silent = slices.DeleteFunc(t.silent, func(name string) bool { return name == a.name })
}

func (t tally) withStore() []answer { return slices.Concat(t.found, t.lacking) }

// isMajority assumes that the node that has asked has a store.
func (t tally) isMajority(nodes int) bool {
	return 2*nodes > 1+len(t.found)+len(t.lacking)+len(t.silent)
}

// agrees reports whether a majority finds a mark that this node has written.
func (t tally) agrees() bool { return t.isMajority(1 + len(t.found)) }

func (t tally) hasFound(node string) bool {
	return slices.ContainsFunc(t.found, func(a answer) bool { return a.Node == node })
}

func (t tally) hasConfirmedHolder() bool { return slices.ContainsFunc(t.found, answer.GetConfirmed) }

func (t tally) hasConfirmedDissent() bool { return slices.ContainsFunc(t.lacking, answer.GetConfirmed) }

// objections says why a mark has no majority.
func (t tally) objections() string {
	var texts []string
	for _, a := range t.lacking {
		texts = append(texts, fmt.Sprintf("node %s has another one, %s", a.name, a.Store))
	}
	for _, name := range t.silent {
		texts = append(texts, fmt.Sprintf("node %s or its object store does not respond", name))
	}
	slices.Sort(texts)
	return strings.Join(texts, "; ")
}

// Survey returns the IDs of the other nodes that find the recorded mark, and of those that have another store or none.
func (n Nodes) Survey(ctx context.Context) (holders, others []string) {
	t := n.poll(ctx, n.Cluster.State().StoreMark, func(tally) bool { return false })
	for _, a := range t.found {
		holders = append(holders, a.Node)
	}
	for _, a := range slices.Concat(t.lacking, t.storeless) {
		others = append(others, a.Node)
	}
	return holders, others
}

// IsUnconfirmed reports whether another node says that it is not confirmed. It costs no request to a store.
func (n Nodes) IsUnconfirmed(ctx context.Context, node string) bool {
	if n.Cluster.State().StoreMark == "" {
		return false
	}
	response := n.ask(ctx, node, "")
	return response != nil && !response.Confirmed
}

// RunWithoutStore takes the place of Identity.Run on a node without a store. It reports that while the cluster has one. The
// cluster gives its store up once every member runs without one.
func (n Nodes) RunWithoutStore(ctx context.Context, duties *duty.Board) error {
	const subject = "the node has no object store"
	fault := duty.WithRemedy(errors.New("it was started without --store, although the cluster has an object store"),
		"restart it with the --store of the other nodes; to give up the backup instead, restart all nodes without --store")
	for retry.Sleep(ctx, retry.UntilTick(lookEvery)) == nil {
		mark := n.Cluster.State().StoreMark
		if mark == "" || (n.Cluster.IsLeader() && n.giveUp(ctx, mark)) {
			duties.Forget(duty.Reconcile, subject)
		} else {
			duties.Report(duty.Reconcile, subject, fault)
		}
	}
	return context.Cause(ctx)
}

// giveUp clears the recorded mark if no member has a store, and reports whether it has done so.
func (n Nodes) giveUp(ctx context.Context, mark string) bool {
	hasStore := func(t tally) bool { return len(t.withStore()) > 0 }
	if t := n.poll(ctx, "", hasStore); hasStore(t) || len(t.silent) > 0 {
		return false
	}
	_, err := n.Cluster.Propose(ctx, &command.SetStoreMark{Old: mark})
	return err == nil
}
