package rpc

import (
	"context"
	"errors"
	"io"
	"path/filepath"

	"everpage/cluster/fsm"
	"everpage/cmd/internal/freespace"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func newFreeSpaceStore(data string) *freespace.Store {
	return &freespace.Store{Dir: filepath.Join(data, "free-space")}
}

// PutFreeSpace implements pb.AdminServiceServer.
func (a *admin) PutFreeSpace(stream pb.AdminService_PutFreeSpaceServer) error {
	var packed []byte
	for {
		req, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return pageapi.StatusError(pageapi.Errorf(pageapi.Invalid, "the free space maps are incomplete"))
		}
		if err != nil {
			return err
		}
		if err := admitFreeSpace(a.n.cluster.State(), req.Mount, len(packed)+len(req.Part)); err != nil {
			return pageapi.StatusError(err)
		}
		packed = append(packed, req.Part...)
		if !req.Last {
			continue
		}
		key := pageapi.FreeSpaceKey{SystemID: req.SystemId, Timeline: req.Timeline}
		if err := a.n.freeSpace.Put(key, packed); err != nil {
			return pageapi.StatusError(err)
		}
		return stream.SendAndClose(&pb.PutFreeSpaceResponse{})
	}
}

// admitFreeSpace checks the sender of maps, and their size.
func admitFreeSpace(s *fsm.State, mountID string, size int) error {
	sender := fsm.FindMount(s, mountID)
	if sender == nil || pageapi.MountRole(sender.Mount.Role) != pageapi.MountPrimary || fsm.IsPredecessor(s, *sender) {
		return pageapi.Errorf(pageapi.NotFound, "the mount is not registered as the primary")
	}
	if size > freespace.MaxPacked {
		return pageapi.Errorf(pageapi.Invalid, "the free space maps exceed %d bytes", freespace.MaxPacked)
	}
	return nil
}

// GetFreeSpace implements pb.AdminServiceServer.
func (a *admin) GetFreeSpace(_ context.Context, req *pb.GetFreeSpaceRequest) (*pb.GetFreeSpaceResponse, error) {
	packed, age, err := a.n.freeSpace.Get(pageapi.FreeSpaceKey{SystemID: req.SystemId, Timeline: req.Timeline})
	if err != nil {
		return nil, pageapi.StatusError(err)
	}
	return &pb.GetFreeSpaceResponse{Maps: packed, AgeUs: age.Microseconds()}, nil
}
