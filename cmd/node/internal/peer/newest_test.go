package peer

import (
	"slices"
	"testing"

	"everpage/cluster/fsm"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestNewestOfPeers(t *testing.T) {
	answers := map[string]*pb.NodeProgress{
		"ahead":    {Branches: []*pb.BranchProgress{{Branch: 1, SpoolDurable: 900}, {Branch: 2, SpoolDurable: 500, Readable: 400}}},
		"joining":  {},
		"starting": {Branches: []*pb.BranchProgress{{Branch: 2, Readable: 300, UnopenedWal: true}}},
	}
	var nodes []fsm.Node
	for _, name := range []string{"ahead", "joining", "silent", "starting"} {
		nodes = append(nodes, fsm.Node{ID: name, Name: name})
	}
	end, unknown := newestOf(nodes, answers, 2)
	if end != 500 || !slices.Equal(unknown, []string{"silent", "starting"}) {
		t.Errorf("the WAL ends at %d, and is unknown on %v", end, unknown)
	}
}
