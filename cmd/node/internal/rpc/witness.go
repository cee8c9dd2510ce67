package rpc

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/succession"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file collects the evidence of the nodes for a take-over.

// witnessTimeout is how long a node may take before it counts as silent. It affects only whether a take-over is refused.
// The leader can need ten seconds to resume replication to a node that was unreachable.
const witnessTimeout = 12 * time.Second

// Witness implements pb.NodeServiceServer.
func (s *nodeService) Witness(ctx context.Context, req *pb.WitnessRequest) (*pb.WitnessResponse, error) {
	if req.NodeId != s.n.cluster.ID() { // nodes can swap addresses
		return nil, adminError(fmt.Errorf("node %s has another ID", s.n.opt.Node))
	}
	if _, err := s.n.cluster.Until(ctx, func(now *cluster.State) bool { return now.Follow.Epoch >= req.FollowEpoch }); err != nil {
		return nil, adminError(err)
	}
	r, err := s.n.follow.Witness(ctx, req.TakeOver)
	if err != nil {
		return nil, adminError(err)
	}
	resp := &pb.WitnessResponse{
		EndLsn: uint64(r.End), FirstContactLsn: uint64(r.FirstContact), InGap: r.InGap,
		PrimaryAnswers: r.PrimaryAnswers, Asynchronous: r.Asynchronous, Standbys: r.Standbys, Promoted: pg.Text(r.Promoted),
	}
	if r.Setting != nil {
		resp.Setting = new(pg.Text(r.Setting.Value))
		resp.SettingAgeUs = r.Setting.Age.Microseconds()
	}
	return resp, nil
}

func reportFromWire(node string, resp *pb.WitnessResponse) succession.Report {
	r := succession.Report{
		Node: node, End: pg.LSN(resp.EndLsn), FirstContact: pg.LSN(resp.FirstContactLsn), InGap: resp.InGap,
		PrimaryAnswers: resp.PrimaryAnswers, Asynchronous: resp.Asynchronous, Standbys: resp.Standbys, Promoted: resp.Promoted,
	}
	if resp.Setting != nil {
		r.Setting = &succession.Observation{Value: *resp.Setting, Age: time.Duration(resp.SettingAgeUs) * time.Microsecond}
	}
	return r
}

// askWitnesses returns the reports of those nodes that respond, by name, once they know a state. See Follower.Witness for
// takeOver. If enough is not nil and accepts the reports so far, the other nodes get only fenceGrace.
func (n *Services) askWitnesses(ctx context.Context, s *cluster.State, nodes []fsm.Node, takeOver string,
	enough func([]succession.Report) bool) (reports []succession.Report) {
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	var mu sync.Mutex
	var asking sync.WaitGroup
	for _, node := range nodes {
		asking.Go(func() {
			resp, err := n.askWitness(ctx, node, &pb.WitnessRequest{NodeId: node.ID, FollowEpoch: s.Follow.Epoch, TakeOver: takeOver})
			if err != nil {
				n.opt.Log.Warn("a node is silent during a take-over", "silent", node.Name, "error", err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			reports = append(reports, reportFromWire(node.Name, resp))
			if enough != nil && enough(reports) {
				time.AfterFunc(fenceGrace, cancel)
			}
		})
	}
	asking.Wait()
	slices.SortFunc(reports, func(a, b succession.Report) int { return strings.Compare(a.Node, b.Node) })
	return reports
}

func (n *Services) askWitness(ctx context.Context, node fsm.Node, req *pb.WitnessRequest) (*pb.WitnessResponse, error) {
	if node.ID == n.cluster.ID() {
		return (&nodeService{n: n}).Witness(ctx, req)
	}
	return n.peers.Witness(ctx, n.cluster.PageAddress(node.ID), req)
}
