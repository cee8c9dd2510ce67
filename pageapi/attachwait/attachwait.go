// Package attachwait decides when "everpage attach --wait" returns.
//
// A readable history is not enough. After a detach the old history is readable at once, but the server may have removed the
// WAL that continues it, and the nodes then start a new one. The wait therefore lasts until main is readable and has
// received WAL up to the segment that the server was writing when it was attached.
package attachwait

import (
	"context"
	"errors"
	"time"

	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/retry"
)

const (
	pollInterval = 200 * time.Millisecond
	noticeLimit  = 30 * time.Second // for a node to notice the attach
)

// Wait polls a node until the attached server's history can be read, and returns that status. It passes the earlier ones
// to show.
func Wait(ctx context.Context, client *pageapi.Client, attached *pb.AttachResponse, show func(*pb.FollowStatus)) (*pb.FollowStatus, error) {
	admin, address, err := client.Admin(ctx)
	if err != nil {
		return nil, err
	}
	began := time.Now()
	for {
		status, err := admin.Status(ctx, &pb.StatusRequest{})
		if err != nil {
			return nil, pageapi.CallError(address, err)
		}
		f := status.Follow
		switch {
		case f.State == "stopped":
			return nil, errors.New(f.Message)
		case isReady(f, attached):
			return f, nil
		case f.State == "detached" && time.Since(began) > noticeLimit:
			return nil, errors.New("the server was detached before its history could be read")
		}
		show(f)
		if err := retry.Sleep(ctx, pollInterval); err != nil {
			return nil, err
		}
	}
}

func isReady(f *pb.FollowStatus, attached *pb.AttachResponse) bool {
	readable := f.ConsistentLsn != 0 && f.ReadableLsn >= f.ConsistentLsn
	reachesServer := max(f.ReceivedLsn, f.ReadableLsn) >= attached.SegmentLsn
	return readable && reachesServer && !f.Beginning
}
