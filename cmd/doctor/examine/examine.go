// Package examine asks a cluster for the report that package doctor checks.
package examine

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/pki"
	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/sortorder"
	"everpage/cmd/doctor"
	"everpage/cmd/internal/hint"
	"everpage/cmd/node"
	"everpage/cmd/rows/schema/pgdump"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Nodes gathers the state of the nodes and of the clients.
func Nodes(ctx context.Context, c *pageapi.Client, home clone.Home) (*doctor.Report, error) {
	admin, address, err := c.Admin(ctx)
	if err != nil {
		return nil, err
	}
	r := &doctor.Report{Version: node.Version(), Began: time.Now()}
	if r.Status, err = admin.Status(ctx, &pb.StatusRequest{}); err != nil {
		return nil, pageapi.CallError(address, err)
	}
	r.Ended = time.Now()
	service, err := pageapi.BranchesAt(c, address)
	if err != nil {
		return nil, err
	}
	branches, err := service.ListBranches(ctx, &pb.ListBranchesRequest{})
	if err != nil {
		return nil, pageapi.CallError(address, err)
	}
	r.Branches = branches.Branches
	return r, addClients(ctx, r, admin, address, home)
}

// Source gathers what the checks look at. Only that no node answers is an error: all else is for the checks.
func Source(ctx context.Context, c *pageapi.Client, home clone.Home) (*doctor.Report, error) {
	r, err := Nodes(ctx, c, home)
	if err != nil {
		return nil, err
	}
	admin, address, err := c.Admin(ctx)
	if err != nil {
		return nil, err
	}
	if r.Info, err = admin.Info(ctx, &pb.InfoRequest{}); err != nil {
		return nil, pageapi.CallError(address, err)
	}
	if doctor.HasDeadNode(r.Status) {
		list, err := admin.ListShards(ctx, &pb.ListShardsRequest{})
		if err != nil {
			return nil, pageapi.CallError(address, err)
		}
		r.Shards = list.Shards
	}
	service, address, err := c.Backup(ctx)
	if err != nil {
		return nil, err
	}
	if r.Retention, err = service.Retention(ctx, &pb.RetentionRequest{}); err != nil {
		return nil, pageapi.CallError(address, err)
	}
	// The primary and the object store may each use up the time, so they come last and side by side.
	var all errgroup.Group
	if r.Status.Follow.State != "detached" && !r.Restricted {
		all.Go(func() error { return addPrimary(ctx, r, admin, address) })
	}
	if len(r.Info.Branches) > 0 {
		all.Go(func() error {
			r.SortOrder = sortOrder(ctx, c, readableEverywhere(r.Status))
			return nil
		})
		all.Go(func() error {
			r.DumpError = findDump(ctx, pg.Major(r.Status.Follow.Major))
			return nil
		})
	}
	alive := slices.DeleteFunc(slices.Clone(r.Status.Nodes), func(n *pb.NodeStatus) bool { return !n.Alive })
	r.Stores = make([]doctor.Store, len(alive))
	for i, n := range alive {
		all.Go(func() error {
			r.Stores[i] = storeOf(ctx, c, n, !r.Restricted)
			return nil
		})
	}
	return r, all.Wait()
}

// addPrimary has a node check the server that it follows. It fails if the node is lost meanwhile.
func addPrimary(ctx context.Context, r *doctor.Report, admin pb.AdminServiceClient, address string) error {
	var probe reply
	resp, err := admin.Attach(ctx, &pb.AttachRequest{DryRun: true, Followed: true}, probe.options()...)
	if probe.lost(err) {
		return pageapi.CallError(address, err)
	}
	r.Primary = resp.GetChecks()
	if err != nil {
		r.PrimaryError = pageapi.CallError(address, err).Error()
	}
	return nil
}

// sortOrderWait bounds the comparison of the sort order, since reads keep trying while nodes are down.
const sortOrderWait = 10 * time.Second

// readableEverywhere returns the newest position that all streaming nodes can read. Unlike the latest one, a read of it
// does not end their batching. If no node streams, it returns the latest position.
func readableEverywhere(st *pb.StatusResponse) pageapi.Position {
	var readable []uint64
	for _, n := range st.Nodes {
		if n.FollowState == "streaming" && n.ReadableLsn != 0 {
			readable = append(readable, n.ReadableLsn)
		}
	}
	if len(readable) == 0 || st.Follow.Beginning {
		return pageapi.Position{}
	}
	return pageapi.Position{LSN: pg.LSN(slices.Min(readable))}
}

// sortOrder compares this machine with a recent state. If that cannot be read, no copy can be made here either.
func sortOrder(ctx context.Context, c *pageapi.Client, at pageapi.Position) sortorder.Findings {
	ctx, cancel := context.WithTimeout(ctx, sortOrderWait)
	defer cancel()
	recent, err := c.Snapshot(ctx, at)
	if err != nil {
		return nil
	}
	return clone.Sorter(recent.Major()).Examine(ctx, recent, recent.LSN())
}

// findDump fails if this machine has a server of a major version, but not its pg_dump. Without a server it makes no copies,
// and needs none.
func findDump(ctx context.Context, major pg.Major) error {
	bin, err := clone.FindServer(ctx, major, "")
	if err != nil {
		return nil
	}
	_, err = pgdump.Find(ctx, bin, int(major))
	if ctx.Err() != nil { // the search was cut short
		return nil
	}
	return err
}

// addClients adds the certificates of clients, and this account's clones.
func addClients(ctx context.Context, r *doctor.Report, admin pb.AdminServiceClient, address string, home clone.Home) error {
	certificates, err := admin.ListCertificates(ctx, &pb.ListCertificatesRequest{})
	r.Restricted = status.Code(err) == codes.PermissionDenied
	if err != nil && !r.Restricted {
		return pageapi.CallError(address, err)
	}
	for _, x := range certificates.GetCertificates() {
		if !x.Revoked {
			renew := fmt.Sprintf("everpage cert issue %s --role %s", hint.Quote(x.Name), x.Role)
			if x.Role == string(pki.Primary) {
				renew = "everpage cert token " + hint.Quote(x.Name)
			}
			for _, source := range x.Sources {
				renew += " --source " + source
			}
			r.Certificates = append(r.Certificates, doctor.Certificate{Name: x.Name, Ends: time.Unix(x.Expires, 0), Renew: renew})
		}
	}
	clones, err := home.Reading()
	if err != nil {
		return err
	}
	for _, x := range clones {
		r.Clones = append(r.Clones, doctor.Clone{Name: x.Name, Branch: x.Branch, LSN: x.LSN})
	}
	return nil
}

// storeOf asks a node what it sees of the object store, and has it write there if that is allowed.
func storeOf(ctx context.Context, c *pageapi.Client, n *pb.NodeStatus, mayProbe bool) doctor.Store {
	s := doctor.Store{Node: n.Name}
	var probe reply
	err := func() error {
		service, err := c.BackupOf(n.Address)
		if err != nil {
			return err
		}
		if s.Backups, err = service.Backups(ctx, &pb.BackupsRequest{}); status.Code(err) == codes.FailedPrecondition {
			s.Absent = true
			return nil
		} else if err != nil || !mayProbe {
			return err
		}
		probed, err := service.ProbeStore(ctx, &pb.ProbeStoreRequest{Examine: true}, probe.options()...)
		s.Problems = probed.GetProblems()
		s.Denied = status.Code(err) == codes.PermissionDenied
		return err
	}()
	timedOut := ctx.Err() != nil || status.Code(err) == codes.DeadlineExceeded // the node may notice first
	switch {
	case err != nil && s.Backups != nil && timedOut: // the node answers: it waits for the object store
		s.Error = "timed out waiting for " + s.Backups.Store
		if s.Backups.Error != "" {
			s.Error += ": " + s.Backups.Error
		}
	case err != nil && s.Backups == nil, probe.lost(err):
		s.NodeError = pg.Text(pageapi.CallError(n.Address, err).Error())
	case err != nil:
		s.Error = pg.Text(strings.TrimPrefix(err.Error(), fmt.Sprintf("rpc error: code = %s desc = ", status.Code(err))))
	}
	return s
}
