package rpc

import (
	"context"
	"encoding/json"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/internal/keptfiles"
	"everpage/cmd/internal/shutdownfiles"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// This file has the calls for the kept files of "everpage primary".

// PutKeptChunk implements pb.AdminServiceServer.
func (a *admin) PutKeptChunk(_ context.Context, req *pb.PutKeptChunkRequest) (*pb.PutKeptChunkResponse, error) {
	if shutdownfiles.TakeOverID(req.Secret) != a.n.cluster.State().Follow.Sender {
		return nil, status.Error(codes.FailedPrecondition, "the node does not follow the directory")
	}
	return &pb.PutKeptChunkResponse{}, adminError(a.n.opt.Kept.Put(req.Chunk))
}

// GetKeptChunk implements pb.AdminServiceServer.
func (a *admin) GetKeptChunk(_ context.Context, req *pb.GetKeptChunkRequest) (*pb.GetKeptChunkResponse, error) {
	chunk, err := a.n.opt.Kept.Get(req.Hash)
	if err != nil { // the client asks another node
		return nil, status.Errorf(codes.Unavailable, "the node lacks a chunk of the kept files: %v", err)
	}
	return &pb.GetKeptChunkResponse{Chunk: chunk}, nil
}

// PutKeptFiles implements pb.AdminServiceServer.
func (a *admin) PutKeptFiles(ctx context.Context, req *pb.PutKeptFilesRequest) (*pb.PutKeptFilesResponse, error) {
	var put command.PutKeptFiles
	if err := json.Unmarshal(req.Record, &put.KeptFiles); err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "invalid record of the kept files: %v", err)
	}
	put.Directory = shutdownfiles.TakeOverID(req.Secret)
	if err := a.n.cluster.State().CheckSenderFormat(); err != nil {
		return nil, adminError(err)
	}
	_, err := a.n.cluster.Propose(ctx, &put)
	return &pb.PutKeptFilesResponse{}, adminError(err)
}

// GetKeptFiles implements pb.AdminServiceServer.
func (a *admin) GetKeptFiles(ctx context.Context, _ *pb.GetKeptFilesRequest) (*pb.GetKeptFilesResponse, error) {
	if err := a.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, adminError(err)
	}
	record, err := json.Marshal(fsm.KeptOf(a.n.cluster.State()))
	return &pb.GetKeptFilesResponse{Record: record}, adminError(err)
}

// describeKept adds what doctor reports of the kept files.
func describeKept(st *pb.PrimaryStatus, kept command.Kept) {
	for _, notice := range kept.Notices {
		st.Notices = append(st.Notices, &pb.Notice{Path: notice.Path, Text: notice.Text})
	}
	for _, part := range kept.Parts {
		if part.Omitted != "" && part.Name != keptfiles.Statistics && part.Name != keptfiles.Unlogged {
			st.Notices = append(st.Notices, &pb.Notice{Text: "a successor would lack the " + part.Name + " of the server: " + part.Omitted})
		}
	}
	for _, slot := range kept.Slots {
		if slot.Restart != 0 {
			st.Holds = append(st.Holds, &pb.WalHold{Slot: slot.Name, Lsn: uint64(slot.Restart)})
		}
	}
	if kept.Unarchived != 0 {
		st.Holds = append(st.Holds, &pb.WalHold{Lsn: uint64(kept.Unarchived)})
	}
}
