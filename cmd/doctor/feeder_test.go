package doctor

import (
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestAdviceKeepsTheFeedingTree(t *testing.T) {
	nodes := []*pb.NodeStatus{
		{Name: "a", Address: "a:1"},
		{Name: "b", Address: "b:1", Alive: true, Feeder: new("e:1")},
		{Name: "c", Address: "c:1", Alive: true, Feeder: new("b:1")},
		{Name: "d", Address: "d:1", Alive: true, Feeder: new("gone:1")},
		{Name: "e", Address: "e:1", Alive: true, Feeder: new("")},
	}
	for i, want := range []string{"", "e", "b", "gone:1", ""} {
		if got := Feeder(nodes, nodes[i]); got != want {
			t.Errorf("the feeder of %s is %q, want %q", nodes[i].Name, got, want)
		}
	}
	if got, want := suggestedQuorum(nodes), `ANY 2 ("e", "b", "c")`; got != want {
		t.Errorf("the advice is %s, want %s", got, want)
	}
}
