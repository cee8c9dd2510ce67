package doctor

import (
	"slices"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Feeder returns the name of the node from which another takes its WAL. It is empty if there is none, and an address if the
// status does not list it.
func Feeder(nodes []*pb.NodeStatus, fed *pb.NodeStatus) string {
	address := fed.GetFeeder()
	if address == "" {
		return ""
	}
	if i := slices.IndexFunc(nodes, func(n *pb.NodeStatus) bool { return n.Address == address }); i >= 0 {
		return nodes[i].Name
	}
	return address
}
