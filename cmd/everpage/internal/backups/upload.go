package backups

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"everpage/cluster/fsm"
	"everpage/cmd/everpage/internal/call"
	"everpage/cmd/target"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Upload brings the backup of the client's source up to the primary's latest commit, and returns its state as the
// leader sees it. If the nodes do not get that commit within the timeout, it uploads what they have and fails. If the
// primary does not tell its latest commit, it sets a warning.
func Upload(ctx context.Context, c *pageapi.Client, phase fsm.Phase, timeout time.Duration, rebuild bool) (*State, error) {
	var latest pageapi.Resolution
	var behind error
	if phase == fsm.Following || phase == fsm.Reimporting {
		targets := &target.Resolver{Client: c, Timeout: timeout, Quiet: true}
		if found, err := targets.CatchUp(ctx); err != nil {
			behind = err
		} else {
			latest = *found
		}
	}
	resp, err := uploadTo(ctx, c, latest, timeout, rebuild)
	switch {
	case err != nil:
		return nil, err
	case phase == fsm.Importing && len(resp.Branches) == 0:
		return nil, pageapi.Errorf(pageapi.OutOfWindow, "nothing can be uploaded until the base backup is complete")
	case latest.Lagging:
		behind = errors.New(latest.Stale)
	case endsBefore(resp, latest):
		behind = fmt.Errorf("not all nodes reached %s within the timeout", latest.LSN)
	}
	if behind != nil {
		return nil, pageapi.Errorf(pageapi.Unavailable, "the backup lacks the latest commits: %w; try again with a longer --timeout", behind)
	}
	state := StateOf(resp)
	if latest.Stale != "" {
		state.Warning = "the backup may lack the latest commits: " + latest.Stale
	}
	return state, nil
}

// UploadThrough brings the backup of the client's source up to a position on main that all nodes have reached.
func UploadThrough(ctx context.Context, c *pageapi.Client, at pageapi.Resolution, timeout time.Duration) error {
	resp, err := uploadTo(ctx, c, at, timeout, false)
	if err == nil && endsBefore(resp, at) {
		return fmt.Errorf("%w: it ends before %s", errBackupPending, at.LSN)
	}
	return err
}

// endsBefore reports whether neither the uploaded pages nor the archived WAL that continues them reach a position on main.
func endsBefore(resp *pb.BackupsResponse, at pageapi.Resolution) bool {
	return slices.ContainsFunc(resp.Branches, func(b *pb.BranchBackup) bool {
		if b.Branch != at.Branch || wal.Reaches(pg.LSN(b.NewestLsn), at.LSN) {
			return false
		}
		archive := resp.GetArchive()
		continues := b.NewestLsn != 0 && archive.GetBeginLsn() <= b.NewestLsn
		return !continues || archive.GetEndLsn() < uint64(at.LSN)
	})
}

func uploadTo(ctx context.Context, c *pageapi.Client, latest pageapi.Resolution, timeout time.Duration, rebuild bool) (*pb.BackupsResponse, error) {
	// One node goes first: it rebuilds the backup, and reports once what is wrong with the object store for all.
	resp, err := call.Backup(ctx, c, pb.BackupServiceClient.BackupNow, &pb.BackupNowRequest{Rebuild: rebuild})
	if err != nil {
		return nil, err
	}
	if m, err := c.Map(ctx); err != nil || len(m.Nodes) <= 1 {
		return resp, err
	}
	// An election, or a node that has just started, makes a pass fail that succeeds a moment later.
	deadline := time.Now().Add(timeout)
	for attempt := 1; ; attempt++ {
		resp, err := uploadOnAllNodes(ctx, c, timeout)
		pending := errors.Is(err, errBackupPending) || (err == nil && endsBefore(resp, latest))
		again := (pending && time.Now().Before(deadline)) || (pageapi.CodeOf(err) == pageapi.Unavailable && attempt == 1)
		if !again {
			return resp, err
		}
		if err := retry.Sleep(ctx, time.Second); err != nil {
			return nil, err
		}
	}
}

// errBackupPending is wrapped by the failures that the cluster usually overcomes by itself within seconds.
var errBackupPending = errors.New("the backup is not complete yet")

// uploadOnAllNodes has the followers upload their shards, and then the leader. The leader must be last: the metadata
// that it uploads makes the backup recoverable, and never goes beyond the shard that is furthest behind.
func uploadOnAllNodes(ctx context.Context, c *pageapi.Client, timeout time.Duration) (*pb.BackupsResponse, error) {
	short, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	status, err := call.Admin(short, c, pb.AdminServiceClient.Status, &pb.StatusRequest{})
	if err != nil {
		return nil, err
	}
	failures := make([]error, len(status.Nodes))
	var followers sync.WaitGroup
	for i, n := range status.Nodes {
		if !n.Leader && n.FullShards > 0 {
			followers.Go(func() { _, failures[i] = uploadOn(ctx, c, n) })
		}
	}
	followers.Wait()
	leader := slices.IndexFunc(status.Nodes, func(n *pb.NodeStatus) bool { return n.Leader })
	if leader < 0 {
		return nil, pageapi.Errorf(pageapi.Unavailable, `%w: the cluster has no leader; run "everpage node list" to see the nodes`, errBackupPending)
	}
	var resp *pb.BackupsResponse
	resp, failures[leader] = uploadOn(ctx, c, status.Nodes[leader])
	if err := errors.Join(failures...); err != nil {
		return nil, fmt.Errorf("the backup may be incomplete: %w", err)
	}
	for _, b := range resp.Branches {
		if b.NewestLsn == 0 {
			return nil, pageapi.Errorf(pageapi.Unavailable, "%w: the object store has only %d shards of lineage %d; try again when all nodes have caught up",
				errBackupPending, b.Shards, b.Branch)
		}
	}
	return resp, nil
}

// uploadOn has one node upload its part.
func uploadOn(ctx context.Context, c *pageapi.Client, n *pb.NodeStatus) (*pb.BackupsResponse, error) {
	if n.Version == "" { // it did not respond to the status request, and an upload has no timeout
		return nil, pageapi.Errorf(pageapi.Unavailable, "%s (%s) is unreachable", n.Name, n.Address)
	}
	service, err := c.BackupOf(n.Address)
	if err != nil {
		return nil, err
	}
	resp, err := service.BackupNow(ctx, &pb.BackupNowRequest{})
	if err != nil {
		return nil, fmt.Errorf("could not upload from %s: %w", n.Name, pageapi.CallError(n.Address, err))
	}
	return resp, nil
}
