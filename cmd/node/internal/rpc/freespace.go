package rpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"time"

	"everpage/cluster/fsm"
	"everpage/cmd/internal/freespace"
	"everpage/cmd/internal/shutdownfiles"
	"everpage/pageapi"
	"everpage/pageapi/access"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// carried has what the mounts of small primaries leave with this node for their successors.
type carried struct {
	maps  freespace.Store // by system and timeline
	files freespace.Store // by the take-over that has created the mount
}

func newCarried(data string) *carried {
	return &carried{
		maps:  freespace.Store{Dir: filepath.Join(data, "free-space")},
		files: freespace.Store{Dir: filepath.Join(data, "shutdown-files")},
	}
}

func mapsName(system uint64, timeline uint32) string { return fmt.Sprintf("%d-%d", system, timeline) }

// PutFreeSpace implements pb.AdminServiceServer.
func (a *admin) PutFreeSpace(stream pb.AdminService_PutFreeSpaceServer) error {
	var packed []byte
	for {
		req, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return pageapi.StatusError(pageapi.Errorf(pageapi.Invalid, "the last part is missing"))
		}
		if err != nil {
			return err
		}
		s := a.n.cluster.State()
		if err := admitCarried(s, req, len(packed)+len(req.Part)); err != nil {
			return pageapi.StatusError(err)
		}
		packed = append(packed, req.Part...)
		if !req.Last {
			continue
		}
		if err := a.n.carried.put(s, req, packed); err != nil {
			return pageapi.StatusError(err)
		}
		return stream.SendAndClose(&pb.PutFreeSpaceResponse{})
	}
}

// admitCarried checks the sender of a part, and the size of all parts so far.
func admitCarried(s *fsm.State, req *pb.PutFreeSpaceRequest, size int) error {
	sender := fsm.FindMount(s, req.Mount)
	if sender == nil || pageapi.MountRole(sender.Mount.Role) != pageapi.MountPrimary || fsm.IsPredecessor(s, *sender) {
		return pageapi.Errorf(pageapi.NotFound, "the mount is not registered as the primary")
	}
	what, limit := "free space maps", freespace.MaxPacked
	if req.ShutdownFiles {
		what, limit = "shutdown files", shutdownfiles.MaxPacked
	}
	if size > limit {
		return pageapi.Errorf(pageapi.Invalid, "the %s exceed %d bytes", what, limit)
	}
	return nil
}

// put stores a complete upload. Any reader can register a mount, so files are kept only if an admin's take-over vouches
// for the sender. Others get no error: a promoted standby is such a mount, and nothing is wrong with it.
func (c *carried) put(s *fsm.State, req *pb.PutFreeSpaceRequest, packed []byte) error {
	if !req.ShutdownFiles {
		return c.maps.Put(mapsName(req.SystemId, req.Timeline), packed)
	}
	creator := shutdownfiles.TakeOverID(req.Mount)
	if creator != s.TakeOvers.Pending.ID && !slices.Contains(s.TakeOvers.Followed, creator) {
		return nil
	}
	return c.files.Put(creator, packed)
}

// GetFreeSpace implements pb.AdminServiceServer.
func (a *admin) GetFreeSpace(ctx context.Context, req *pb.GetFreeSpaceRequest) (*pb.GetFreeSpaceResponse, error) {
	packed, age, err := a.n.carried.get(ctx, req)
	if err != nil {
		return nil, pageapi.StatusError(err)
	}
	return &pb.GetFreeSpaceResponse{Maps: packed, AgeUs: age.Microseconds()}, nil
}

func (c *carried) get(ctx context.Context, req *pb.GetFreeSpaceRequest) ([]byte, time.Duration, error) {
	if req.ShutdownFilesOf == "" {
		return c.maps.Get(mapsName(req.SystemId, req.Timeline))
	}
	// The statistics can include the texts of statements, and so passwords.
	if err := access.Check(pageapi.Caller(ctx), "AdminService/TakeOver"); err != nil {
		return nil, 0, pageapi.Errorf(pageapi.Denied, "reading the shutdown files requires the role admin")
	}
	if !datadir.TakeOverID.MatchString(req.ShutdownFilesOf) {
		return nil, 0, pageapi.Errorf(pageapi.Invalid, "invalid ID of a take-over")
	}
	return c.files.Get(req.ShutdownFilesOf)
}
