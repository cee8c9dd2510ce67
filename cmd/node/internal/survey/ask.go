package survey

import (
	"context"

	"everpage/cluster"
	"everpage/cmd/node/internal/peer"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file asks nodes for their progress, and reads the answers.

// Connecting is the state that a node reports from the moment it has a primary until it streams or fails.
const Connecting = "connecting"

// Reports holds the progress of the nodes that have answered, by ID. Each covers all lineages.
type Reports map[string]*pb.NodeProgress

// Hosts lists all hosts of a source without asking them.
func Hosts(c *cluster.Cluster) (hosts Holders) {
	for _, n := range c.State().Nodes {
		alive, _ := c.Alive(n.ID)
		hosts = append(hosts, Holder{ID: n.ID, Name: n.Name, Address: c.PageAddress(n.ID), Alive: alive})
	}
	return hosts
}

// Peers is Hosts without this node.
func Peers(c *cluster.Cluster) Holders {
	return Hosts(c).Where(func(h Holder) bool { return h.ID != c.ID() })
}

// Ask asks all peers about a lineage.
func Ask(ctx context.Context, peers *peer.Peers, c *cluster.Cluster, lineage uint32) Holders {
	reports := peers.Progress(ctx, c)
	return Peers(c).With(reports, lineage)
}

// AskOne asks the node with an ID about a lineage.
func AskOne(ctx context.Context, peers *peer.Peers, c *cluster.Cluster, id string, lineage uint32) Holder {
	for _, h := range Hosts(c) {
		if h.ID != id {
			continue
		}
		report, err := peers.ProgressAt(ctx, h.Address)
		if err != nil {
			return h
		}
		return h.with(report, lineage)
	}
	return Holder{ID: id}
}

// With returns the nodes with what they have reported about a lineage.
func (hs Holders) With(reports Reports, lineage uint32) (known Holders) {
	for _, h := range hs {
		known = append(known, h.with(reports[h.ID], lineage))
	}
	return known
}

func (h Holder) with(report *pb.NodeProgress, lineage uint32) Holder {
	if report == nil || report.Id != h.ID { // nodes can swap addresses
		return h
	}
	h.State = Absent
	h.Fed = report.GetFeeder() != ""
	h.MayRestore = report.MayRestoreWal
	for _, b := range report.Branches {
		if b.Branch != lineage {
			continue
		}
		h.Positions = Positions{Spooled: pg.LSN(b.SpoolDurable), Readable: pg.LSN(b.Readable), Stored: pg.LSN(b.Stored)}
		h.Archived = pg.LSN(b.Archived)
		h.InGap = report.WalGap
		switch {
		case b.UnopenedWal:
			h.State = Unopened
		case h.Spooled == 0 && report.FollowState == Connecting:
			h.State = Starting
		default:
			h.State = Running
		}
	}
	return h
}
