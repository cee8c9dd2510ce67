package rpc

import (
	"context"
	"slices"
	"sync"
	"time"

	"everpage/backup"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/follow"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// ListSources implements pb.AdminServiceServer. It calls each other node once, and lists a source even if none of its
// hosts responds.
func (a *admin) ListSources(ctx context.Context, req *pb.ListSourcesRequest) (*pb.ListSourcesResponse, error) {
	n, state := a.n, a.n.cluster.State()
	visible := pageapi.Caller(ctx).MaySee
	resp := &pb.ListSourcesResponse{Cluster: n.opt.ClusterName}
	if names := state.Candidates(visible); len(names) == 1 {
		resp.Implied = names[0]
	}
	views := slices.DeleteFunc(state.Views(), func(v *fsm.State) bool { return !visible(v.SourceName()) })
	if len(views) == 0 || req.UnlessSoleDefault && len(views) == 1 && resp.Implied == command.DefaultSource {
		return resp, nil
	}
	if req.NamesOnly {
		for _, v := range views {
			resp.Sources = append(resp.Sources, &pb.SourceStatus{Name: v.SourceName(), Phase: string(v.Phase())})
		}
		return resp, nil
	}
	var names []string
	for _, v := range views {
		names = append(names, v.SourceName())
	}
	var own map[string]*pb.SourceHost
	var wg sync.WaitGroup
	wg.Go(func() { own = reportSources(ctx, n, names) })
	reports := n.peers.Sources(ctx, n.cluster, names)
	wg.Wait()
	reports[n.cluster.ID()] = own

	for _, v := range views {
		c := n.cluster.Source(v.Source.ID)
		x := describeSource(v, reports)
		if lead := v.Node(c.Leader()); lead != nil {
			x.Lead = lead.Name
		}
		if v.Phase() != fsm.Purging {
			replicas := countReplicas(c)
			x.MissingReplicas = uint32(replicas.Missing)
			for i, node := range v.Nodes {
				x.Hosts[i].FullShards, x.Hosts[i].JoiningShards = replicas.full[node.ID], replicas.joining[node.ID]
			}
		}
		resp.Sources = append(resp.Sources, x)
	}
	return resp, nil
}

// describeSource combines the view of a source with what nodes have reported, by node ID and source name.
func describeSource(v *fsm.State, reports map[string]map[string]*pb.SourceHost) *pb.SourceStatus {
	x := &pb.SourceStatus{Name: v.SourceName(), Phase: string(v.Phase()), Primary: v.Follow.Primary, Major: uint32(v.SystemOf(0).Major), Retention: v.Kept().String()}
	x.Kind = string(v.Follow.Kind)
	if p := v.LastProof(); p != nil {
		x.ProofBeganUs, x.ProofFailed = p.Began, p.Failure != ""
	}
	switch v.Phase() {
	case fsm.Purging:
		return x
	case fsm.Removed:
		x.RemovedHours = uint32(max(1, command.DroppedHours+1-v.Source.Removed))
	}
	var running []*pb.SourceProgress
	for _, node := range v.Nodes {
		h := reports[node.ID][x.Name]
		if h.GetNode() != node.Name { // another node may have taken its address
			h = &pb.SourceHost{Node: node.Name, Condition: pageapi.HostSilent}
		}
		h.Leaving = node.State == command.Draining
		x.Hosts = append(x.Hosts, h)
		switch importing := v.Phase() == fsm.Importing || v.Phase() == fsm.Reimporting; {
		case h.Progress == nil:
		case importing && node.ID == v.Follow.Importer:
			running = slices.Insert(running, 0, h.Progress)
		default:
			running = append(running, h.Progress)
		}
	}
	x.Progress = combineProgress(running)
	return x
}

// combineProgress sums up the hosts of a source. The first one is either taking the base backup or connects to the primary
// itself. Its state is the source's, unless another host streams from the primary: those that relay WAL say from where.
func combineProgress(hosts []*pb.SourceProgress) *pb.SourceProgress {
	if len(hosts) == 0 {
		return nil
	}
	all := &pb.SourceProgress{State: hosts[0].State, Message: hosts[0].Message}
	for _, h := range hosts {
		if h.State == follow.StateStreaming && h.Message == "" {
			all.State, all.Message = h.State, ""
		}
		if h.NewestLsn > all.NewestLsn {
			all.OldestLsn, all.OldestTimeUs, all.NewestLsn, all.NewestTimeUs = h.OldestLsn, h.OldestTimeUs, h.NewestLsn, h.NewestTimeUs
		}
		all.PrimaryLsn = max(all.PrimaryLsn, h.PrimaryLsn)
		all.LocalBytes += h.LocalBytes
		all.SpoolBytes += h.SpoolBytes
		all.StoreBytes = larger(all.StoreBytes, h.StoreBytes)
		all.BackupLagSeconds = larger(all.BackupLagSeconds, h.BackupLagSeconds)
		all.ArchiveLagSeconds = larger(all.ArchiveLagSeconds, h.ArchiveLagSeconds)
	}
	return all
}

// larger is the larger of two optional values.
func larger[T uint64 | float64](a, b *T) *T {
	if a == nil || b != nil && *b > *a {
		return b
	}
	return a
}

const (
	reportWait     = 800 * time.Millisecond // for a source; the node that asks waits for a second
	storeBytesWait = 200 * time.Millisecond // for manifests that are not cached; those that arrive in time stay cached
)

// reportSources tells the condition of those of the named sources that this node hosts.
func reportSources(ctx context.Context, home *Services, names []string) map[string]*pb.SourceHost {
	ctx, cancel := context.WithTimeout(ctx, reportWait)
	defer cancel()
	hosted := slices.DeleteFunc(home.opt.Server.Hosted(), func(h Hosted) bool { return !slices.Contains(names, h.Name) })
	progress := Inspect(ctx, hosted, func(n *Services) *pb.SourceProgress { return sourceProgress(ctx, n) })
	reports := map[string]*pb.SourceHost{}
	for _, h := range hosted {
		r := &pb.SourceHost{Node: home.opt.Node, Condition: pageapi.HostRunning, Progress: progress[h.Name]}
		switch {
		case h.Failure != nil:
			r.Condition, r.Failure = pageapi.HostStopped, pg.Text(h.Failure.Error())
		case h.Services == nil:
			r.Condition = pageapi.HostStarting
		case r.Progress == nil:
			r.Condition = pageapi.HostSilent
		}
		reports[h.Name] = r
	}
	return reports
}

func sourceProgress(ctx context.Context, n *Services) *pb.SourceProgress {
	f, state := n.follow.Status(), n.cluster.State()
	p := &pb.SourceProgress{
		State: f.State, Message: pg.Text(f.Message), PrimaryLsn: uint64(f.PrimaryEnd),
		LocalBytes: n.store.Stats().DiskBytes, SpoolBytes: uint64(disk.Length(n.opt.Spool)),
	}
	main := state.MainBranch()
	if at, ok := n.store.Progress(main); ok && at.Consistent != 0 {
		oldest := n.store.Oldest(main)
		if planned := oldestLeasable(state, main, oldest); planned <= at.Readable {
			oldest = planned
		}
		p.OldestLsn, p.NewestLsn = uint64(oldest), uint64(at.Readable)
		// The times are left out if the commit index cannot be read; "everpage info" reports that error.
		if _, first, err := n.store.Neighbours(main, oldest); err == nil && first != nil {
			p.OldestTimeUs = new(int64(first.Time))
		}
		if last, _, err := n.store.Neighbours(main, at.Readable); err == nil && last != nil {
			p.NewestTimeUs = new(int64(last.Time))
		}
	}
	lag := n.Lag(main)
	if lag.BackedUp {
		p.BackupLagSeconds = &lag.BackupSeconds
	}
	if lag.Archived {
		p.ArchiveLagSeconds = &lag.ArchiveSeconds
	}
	if n.objects != nil && n.cluster.IsLeader() {
		ctx, cancel := context.WithTimeout(ctx, storeBytesWait)
		defer cancel()
		if list, err := n.objects.Source.Manifests(ctx, n.objects.Branches(), n.store.Shards()); err == nil {
			p.StoreBytes = new(uint64)
			for _, b := range backup.Summarize(list) {
				*p.StoreBytes += uint64(b.Bytes)
			}
		}
	}
	return p
}

// oldestLeasable moves the oldest readable LSN of a lineage up to the planned horizon, below which no restore can begin.
func oldestLeasable(s *fsm.State, branch uint32, oldest pg.LSN) pg.LSN {
	for range len(s.Branches) + len(s.Named) { // a bound, should parents ever go in a circle
		b := s.Branch(branch)
		if b == nil {
			break
		}
		if planned := s.Horizon(branch).Planned; planned > b.Fork {
			return max(oldest, planned)
		}
		if oldest >= b.Fork { // the parent's history is not part of the range
			break
		}
		branch = b.Parent
	}
	return oldest
}
