package cluster_test

import (
	"testing"

	"everpage/cluster"
	"everpage/cluster/command"
)

// A node that restarts with a state that names it as a source's lead does not lead until a majority has confirmed that.
func TestStaleLeadDoesNotLead(t *testing.T) {
	const id = "5a"
	_, nodes := three(t)
	a, b, c := nodes[0], nodes[1], nodes[2]
	a.propose(t, &command.AddSource{Name: "shop", ID: id, Hosts: []string{b.ID(), c.ID()}})
	eventually(t, "b leads the source", b.Source(id).IsLeader)
	if err := a.Source(id).TransferLeadership(t.Context(), c.ID()); err == nil {
		t.Fatal("a node that does not lead has transferred the lead")
	}
	if err := b.Source(id).TransferLeadership(t.Context(), c.ID()); err != nil || b.Source(id).IsLeader() {
		t.Fatalf("b still leads: %v", err)
	}
	eventually(t, "c leads the source", c.Source(id).IsLeader)
	c.kill()
	if _, err := a.Source(id).Propose(t.Context(), &command.SetLead{Node: b.ID(), Term: 2}); err != nil {
		t.Fatal(err)
	}
	a.kill()
	b.kill()

	c.again(t)
	if source := c.Source(id); source.IsLeader() || source.Leader() == c.ID() {
		t.Fatalf("c leads by its stale state %+v", source.State().Source)
	}
	a.again(t)
	b.again(t)
	eventually(t, "b leads the source, and c knows it", func() bool {
		if c.Source(id).IsLeader() {
			t.Fatal("c leads before it has caught up")
		}
		return b.Source(id).IsLeader() && c.Source(id).Leader() == b.ID()
	})
	until(t, b, "the third term", func(s *cluster.State) bool { return s.View(id).Source.Term == 3 })
}
