package rpc

import (
	"context"
	"fmt"
	"time"

	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/succession"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file carries the evidence of a node for a take-over.

// Witness implements pb.NodeServiceServer.
func (s *nodeService) Witness(ctx context.Context, req *pb.WitnessRequest) (*pb.WitnessResponse, error) {
	if req.NodeId != s.n.cluster.ID() { // nodes can swap addresses
		return nil, adminError(fmt.Errorf("node %s has another ID", s.n.opt.Node))
	}
	r, err := s.n.failover.Witness(ctx, req.FollowEpoch, req.TakeOver)
	if err != nil {
		return nil, adminError(err)
	}
	resp := &pb.WitnessResponse{
		EndLsn: uint64(r.End), FirstContactLsn: uint64(r.FirstContact), InGap: r.InGap, Abstains: r.Abstains,
		PrimaryAnswers: r.PrimaryAnswers, Asynchronous: r.Asynchronous, Standbys: r.Standbys, Promoted: pg.Text(r.Promoted),
	}
	if r.Setting != nil {
		resp.Setting = new(pg.Text(r.Setting.Value))
		resp.SettingAgeUs = r.Setting.Age.Microseconds()
	}
	return resp, nil
}

func reportFromWire(resp *pb.WitnessResponse) succession.Report {
	r := succession.Report{
		End: pg.LSN(resp.EndLsn), FirstContact: pg.LSN(resp.FirstContactLsn), InGap: resp.InGap, Abstains: resp.Abstains,
		PrimaryAnswers: resp.PrimaryAnswers, Asynchronous: resp.Asynchronous, Standbys: resp.Standbys, Promoted: resp.Promoted,
	}
	if resp.Setting != nil {
		r.Setting = &succession.Observation{Value: *resp.Setting, Age: time.Duration(resp.SettingAgeUs) * time.Microsecond}
	}
	return r
}

// askWitness implements failover.Options.AskWitness.
func (n *Services) askWitness(ctx context.Context, node fsm.Node, followEpoch uint64, takeOver string) (succession.Report, error) {
	resp, err := n.peers.Witness(ctx, n.cluster.PageAddress(node.ID), &pb.WitnessRequest{NodeId: node.ID, FollowEpoch: followEpoch, TakeOver: takeOver})
	if err != nil {
		return succession.Report{}, err
	}
	return reportFromWire(resp), nil
}
