package rpc

import (
	"cmp"
	"context"
	"slices"
	"time"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/failover"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

const (
	maxProblem = 1000        // bytes of a mount's problem that the cluster remembers
	storedWait = time.Second // of one CheckMount
)

var mountRoles = []pageapi.MountRole{pageapi.MountPrimary, pageapi.MountStandby, pageapi.MountCopy, pageapi.MountBranch}

// ReportMount implements pb.AdminServiceServer.
func (a *admin) ReportMount(ctx context.Context, req *pb.ReportMountRequest) (*pb.MountResponse, error) {
	c, err := mountFromWire(req, a.n.pages.branch)
	if err != nil {
		return nil, pageapi.StatusError(err)
	}
	c.Owner = ownerOf(pageapi.Caller(ctx))
	if s := a.n.cluster.State(); failover.IsReplacedMount(s, c.ID) || (fsm.FindMount(s, c.ID) == nil && fsm.NeverStarted(s, c.Mount)) {
		return &pb.MountResponse{KeepsLimit: c.KeepsLimit, Superseded: true}, nil
	}
	unconfirmed, err := a.recordReport(ctx, c, req.Checkpoint)
	if pageapi.IsMountRefusal(err) {
		a.n.refusals.add(c, err)
	}
	if err != nil {
		return nil, pageapi.StatusError(err)
	}
	superseded := fsm.HandedOver(a.n.cluster.State(), c.Mount, c.At.Branch)
	return &pb.MountResponse{KeepsLimit: c.KeepsLimit, Unconfirmed: unconfirmed, Superseded: superseded}, nil
}

// recordReport creates or updates a lease. See screenReport for unconfirmed.
func (a *admin) recordReport(ctx context.Context, c *command.PutMount, last *pb.MountCheckpoint) (unconfirmed bool, err error) {
	if needsAdmission(a.n.cluster.State(), c) {
		if err := a.admitMount(ctx, c); err != nil {
			return false, err
		}
	}
	s := a.n.cluster.State()
	unconfirmed, err = a.n.screenReport(s, c, last)
	if err != nil {
		return false, err
	}
	_, err = a.n.cluster.Propose(ctx, c)
	return unconfirmed, leaseError(err)
}

// needsAdmission reports whether a report creates a lease, or makes a mount keep its limit.
func needsAdmission(s *fsm.State, c *command.PutMount) bool {
	if l := fsm.FindMount(s, c.ID); l != nil {
		return c.KeepsLimit && !l.Mount.KeepsLimit
	}
	return !fsm.HandedOver(s, c.Mount, c.At.Branch)
}

// mountFromWire validates a report. lineage resolves the number 0.
func mountFromWire(req *pb.ReportMountRequest, lineage func(uint32) uint32) (*command.PutMount, error) {
	r := req.Report
	switch {
	case req.Id == "" || len(req.Id) > maxHolder || req.Lsn == 0:
		return nil, pageapi.Errorf(pageapi.Invalid, "a mount requires an ID of at most %d bytes, and an LSN", maxHolder)
	case !slices.Contains(mountRoles, pageapi.MountRole(r.GetRole())):
		return nil, pageapi.Errorf(pageapi.Invalid, "invalid role %.40q of a mount", r.GetRole())
	case r.NextLsn != 0 && r.NextLsn < req.Lsn:
		return nil, pageapi.Errorf(pageapi.Invalid, "a mount cannot move back from %s to %s", pg.LSN(req.Lsn), pg.LSN(r.NextLsn))
	}
	c := &command.PutMount{
		At:      command.Position{Branch: lineage(req.Branch), LSN: pg.LSN(req.Lsn)},
		Seconds: req.Seconds,
		Holder:  pg.Text(req.Holder[:min(len(req.Holder), maxHolder)]),
		Mount: command.Mount{
			ID: req.Id, Role: r.Role, History: req.History, ReportedUS: time.Now().UnixMicro(),
			RemoteBytes: r.RemoteBytes, TotalBytes: r.TotalBytes, UsedBytes: r.UsedBytes, LimitBytes: r.LimitBytes,
			Problem:       pg.Text(r.Problem[:min(len(r.Problem), maxProblem)]),
			MountEviction: evictionFromWire(r),
		},
	}
	if r.NextLsn != 0 {
		c.Next = command.Position{Branch: lineage(r.NextBranch), LSN: pg.LSN(r.NextLsn)}
	}
	return c, nil
}

// admitMount checks that the position of a new mount is readable, and gives the cluster the format that the mount needs.
func (a *admin) admitMount(ctx context.Context, c *command.PutMount) error {
	if err := a.n.cluster.ReadBarrier(ctx); err != nil { // this node may not know of a pin there yet
		return leaseError(err)
	}
	s := a.n.cluster.State()
	if _, err := a.n.pages.Position(ctx, pageapi.Position{Branch: c.At.Branch, LSN: c.At.LSN}, resolveWait); err != nil {
		return err
	}
	if c.KeepsLimit {
		if err := a.n.failover.CheckKeepsLimit(s, c.At.Branch); err != nil {
			return pageapi.Errorf(pageapi.Invalid, "%v", err)
		}
	}
	return nil
}

// ReleaseMount implements pb.AdminServiceServer.
func (a *admin) ReleaseMount(ctx context.Context, req *pb.ReleaseMountRequest) (*pb.MountResponse, error) {
	if err := a.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, pageapi.StatusError(leaseError(err))
	}
	s := a.n.cluster.State()
	l := fsm.FindMount(s, req.Id)
	if req.Lease != 0 {
		l = s.Lease(req.Lease)
	}
	if l == nil {
		return &pb.MountResponse{}, nil
	}
	if req.MayBeCopy && l.Mount.KeepsLimit && fsm.OnFollowedTimeline(s, l.Mount.Mount, l.Branch) {
		return &pb.MountResponse{KeptLease: l.Number}, nil
	}
	if req.Lease != 0 {
		if _, _, err := allowed(pageapi.Caller(ctx), l, 0, false); err != nil {
			return nil, pageapi.StatusError(err)
		}
		a.n.opt.Log.Warn("ending a lease by force", "lease", l.Number, "holder", l.Holder, "by", pageapi.Caller(ctx).String())
	}
	if _, err := a.n.cluster.Propose(ctx, &command.EndLeases{Leases: []uint64{l.Number}}); err != nil {
		return nil, pageapi.StatusError(leaseError(err))
	}
	a.n.home().awaitRoot(ctx)
	return &pb.MountResponse{}, nil
}

// CheckMount implements pb.AdminServiceServer.
func (a *admin) CheckMount(ctx context.Context, req *pb.CheckMountRequest) (*pb.MountResponse, error) {
	if !a.n.hasBackup(a.n.cluster.State()) {
		return &pb.MountResponse{NoStore: true}, nil
	}
	if err := a.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, pageapi.StatusError(leaseError(err))
	}
	if req.Wait {
		ctx, cancel := context.WithTimeout(ctx, storedWait)
		defer cancel()
		_, _ = a.n.cluster.Until(ctx, func(s *fsm.State) bool { // the state tells the outcome
			missing, err := unstoredOf(s, req)
			return err != nil || missing == ""
		})
	}
	missing, err := unstoredOf(a.n.cluster.State(), req)
	if err != nil {
		return nil, pageapi.StatusError(err)
	}
	return &pb.MountResponse{Unstored: missing, NextLsn: req.NextLsn}, nil
}

// unstoredOf names what the object store lacks of the positions in a request. They must be those of the lease.
func unstoredOf(s *fsm.State, req *pb.CheckMountRequest) (string, error) {
	l := fsm.FindMount(s, req.Id)
	next := pg.LSN(req.NextLsn)
	held := l != nil && l.LSN < pg.LSN(req.Lsn) && next != 0 // see screenReport
	if l == nil || (l.LSN != pg.LSN(req.Lsn) && !held) {
		return "", pageapi.Errorf(pageapi.NotFound, "the mount has no lease at %s", pg.LSN(req.Lsn))
	}
	missing := unstored(l.Mount.Backup, l.LSN)
	if next == 0 {
		return missing, nil
	}
	if !l.Mount.KeepsLimit || l.Mount.Next.LSN != next {
		return "", pageapi.Errorf(pageapi.NotFound, "the lease of the mount records no move to %s", next)
	}
	return cmp.Or(missing, unstored(l.Mount.NextBackup, next)), nil
}

// unstored names what the object store lacks of a mount's position.
func unstored(state command.MountBackup, at pg.LSN) string {
	switch state {
	case command.MountStored:
		return ""
	case command.LacksBase:
		return "a complete first backup"
	case command.LacksHistory:
		return "the history up to " + at.String()
	case command.LacksRepair:
		return "a replacement for a missing or corrupt object"
	}
	return "the mount's lease"
}

// MountStatus describes the mount that holds a lease. It returns nil for other leases, and on a read-only node, to
// which the mounts of the object store's owner do not report.
func (n *Services) MountStatus(s *fsm.State, l fsm.Lease) *pb.MountStatus {
	if !l.IsMount() || n.objects.ReadOnly() {
		return nil
	}
	m := l.Mount
	history := fsm.HistoryOfMount(s, l)
	if m.LimitBytes == 0 && history != fsm.HistoryHeld { // it never moves, and held the history only for its start
		history = fsm.HistoryUnneeded
	}
	st := &pb.MountStatus{
		Report: &pb.MountReport{
			Role: m.Role, NextBranch: m.Next.Branch, NextLsn: uint64(m.Next.LSN), Problem: m.Problem,
			RemoteBytes: m.RemoteBytes, TotalBytes: m.TotalBytes, UsedBytes: m.UsedBytes, LimitBytes: m.LimitBytes,
			KeepsLimit: m.KeepsLimit, Timeline: m.Timeline, ShutdownLsn: uint64(m.Shutdown), Mismatch: m.Mismatch,
			Usage: usageToWire(m.Usage),
		},
		Superseded:    fsm.IsPredecessor(s, l),
		History:       string(history),
		SilentSeconds: max(0, time.Since(time.UnixMicro(m.ReportedUS)).Seconds()),
	}
	if n.hasBackup(s) && l.Protected() && m.Backup != command.MountStored {
		st.Unstored = unstored(m.Backup, l.LSN)
		st.UnstoredSeconds = max(0, time.Since(time.UnixMicro(m.UnstoredUS)).Seconds())
	}
	return st
}

// checkUnmounted keeps LeaseLsn from giving the lease of a mount a duration, or ending one that is protected.
func checkUnmounted(l *fsm.Lease, d time.Duration) error {
	if l.IsMount() && d > 0 {
		return pageapi.Errorf(pageapi.Invalid, "lease %d belongs to the mount %s, and only that can renew it", l.Number, l.Holder)
	}
	if l.Protected() {
		return pageapi.Errorf(pageapi.Denied, "lease %d keeps the pages that the mounted %s %s has not fetched; add --force if its data may be lost",
			l.Number, l.Mount.Role, l.Holder)
	}
	return nil
}
