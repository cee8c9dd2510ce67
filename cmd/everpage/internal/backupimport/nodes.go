package backupimport

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cluster/fsm"
	"everpage/cmd/everpage/internal/call"
	"everpage/cmd/internal/sources"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

const (
	pollInterval = 100 * time.Millisecond
	// A failure of the nodes ends the import if it lasts so long. Nodes retry even when they report "stopped".
	stoppedGrace, outageGrace = 20 * time.Second, 10 * time.Minute
	// nodeReserve is the free space below which a node's disk counts as full.
	nodeReserve = 64 << 20
)

var (
	errReplaced = errors.New("another server was attached to the source")
	errDetached = errors.New("the source was detached")
)

func (j *job) refresh(ctx context.Context, c *pageapi.Client) (*pb.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, j.Timeout)
	defer cancel()
	st, err := call.Admin(ctx, c, pb.AdminServiceClient.Status, &pb.StatusRequest{})
	if err == nil {
		j.status.Store(st)
	}
	return st, err
}

// checkAttached returns nil if the source follows this import.
func (j *job) checkAttached(st *pb.StatusResponse) error {
	switch f := st.Follow; {
	case f.State == "detached":
		return errDetached
	case f.Kind != string(pg.KindReplay) || !strings.HasPrefix(f.Primary, fmt.Sprintf("%s port %d ", j.relay.host, j.relay.address.Port)):
		return errReplaced
	}
	return nil
}

// diagnose returns what keeps the nodes from following this import, and how long that may last.
func (j *job) diagnose(st *pb.StatusResponse) (grace time.Duration, err error) {
	if err := j.checkAttached(st); err != nil {
		return 3 * time.Second, err // the responding node may lag behind the leader
	}
	importing := slices.ContainsFunc(st.Nodes, func(n *pb.NodeStatus) bool { return n.FollowState == "importing" })
	for _, n := range replicas(st) {
		switch {
		case n.DiskFreeBytes < nodeReserve:
			return stoppedGrace, fmt.Errorf("not enough disk space on node %s: free some, then run the command again", n.Name)
		case n.FollowState == "stopped":
			return stoppedGrace, fmt.Errorf("node %s has stopped: %s", n.Name, n.FollowMessage)
		case n.FollowState == "waiting" && !importing && n.JoiningShards == 0:
			err = fmt.Errorf("node %s is waiting: %s", n.Name, n.FollowMessage)
		}
	}
	return outageGrace, err
}

// watch keeps the status current until ctx ends or a failure persists.
func (j *job) watch(ctx context.Context) error {
	for healthy := time.Now(); retry.Sleep(ctx, pollInterval) == nil; {
		grace := outageGrace
		st, err := j.refresh(ctx, j.Client)
		if err == nil {
			grace, err = j.diagnose(st)
		}
		if err == nil {
			healthy = time.Now()
		} else if time.Since(healthy) > grace {
			return err
		}
	}
	return nil
}

// replicas returns the responding nodes that have shards of the source, or are about to.
func replicas(st *pb.StatusResponse) []*pb.NodeStatus {
	return slices.DeleteFunc(slices.Clone(st.Nodes), func(n *pb.NodeStatus) bool {
		return n.Version == "" || n.FullShards+n.JoiningShards == 0
	})
}

// await waits for a status of this import that satisfies done. It relies on watch.
func (j *job) await(ctx context.Context, done func(*pb.StatusResponse) bool) error {
	for st := j.status.Load(); j.checkAttached(st) != nil || !done(st); st = j.status.Load() {
		if retry.Sleep(ctx, pollInterval/4) != nil {
			return context.Cause(ctx)
		}
	}
	return nil
}

// announced reports whether the cluster has recorded the base backup as complete.
func (j *job) announced(ctx context.Context) bool {
	list, _ := sources.List(ctx, j.Cluster) // watch reports an outage
	return slices.ContainsFunc(list, func(s *pb.SourceStatus) bool { return s.Name == j.Source && fsm.Phase(s.Phase) == fsm.Following })
}

// awaitReplicas waits until every running node has all its shards up to a position.
func (j *job) awaitReplicas(ctx context.Context, lsn pg.LSN, timeline pg.TimelineID) error {
	return j.await(ctx, func(st *pb.StatusResponse) bool {
		f := st.Follow
		j.Progress("waiting for the nodes", 0, 0, fmt.Sprintf("at %s of %s  %s", min(pg.LSN(f.ReadableLsn), lsn), lsn, f.Message))
		allAlive := !slices.ContainsFunc(st.Nodes, func(n *pb.NodeStatus) bool { return !n.Alive })
		return f.Timeline >= timeline && f.ReadableLsn >= uint64(lsn) && (st.MissingReplicas == 0 || !allAlive) &&
			!slices.ContainsFunc(replicas(st), func(n *pb.NodeStatus) bool { return n.ReadableLsn < uint64(lsn) || n.JoiningShards > 0 })
	})
}

// detach detaches this import, but no server that has replaced it.
func (j *job) detach(ctx context.Context) error {
	st, err := j.refresh(ctx, j.Client)
	if err != nil || j.checkAttached(st) != nil {
		return err
	}
	_, err = call.Admin(ctx, j.Client, pb.AdminServiceClient.Detach, &pb.DetachRequest{KeepData: true, OnlyReplay: true})
	return err
}
