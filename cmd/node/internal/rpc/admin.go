package rpc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/pki"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/host"
	"everpage/cmd/node/internal/primaryconf"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// admin is the management service.
type admin struct {
	pb.UnimplementedAdminServiceServer
	n *Services
}

func (a *admin) Attach(ctx context.Context, req *pb.AttachRequest) (*pb.AttachResponse, error) {
	resp, kind := &pb.AttachResponse{Kind: req.Kind}, pg.ServerKind(req.Kind)
	if err := a.n.failover.CheckNoSender(); err != nil && !req.Followed {
		return nil, adminError(err)
	}
	switch {
	case req.DryRun && req.Followed && a.n.cluster.State().Follow.Sender != "":
		resp.Checks = checksToWire(a.n.follow.CheckSender(ctx))
		return resp, nil
	case req.DryRun && req.Followed:
		followed := a.n.cluster.State().Follow
		req.Conninfo, kind = followed.Conninfo, followed.Kind
		if req.Conninfo == "" {
			return nil, status.Error(codes.FailedPrecondition, "no primary is attached")
		}
	case pageapi.Caller(ctx).Role != pki.Owner:
		var err error
		if req.Conninfo, err = stream.FromElsewhere(req.Conninfo); err != nil {
			return nil, adminError(err)
		}
	}
	if req.SourceImplied && a.n.source.ID != "" {
		if err := a.n.follow.Attacher.RefuseOtherSystem(ctx, req.Conninfo, kind); err != nil {
			return nil, adminError(err)
		}
	}
	checks, err := a.n.follow.Attacher.Preflight(ctx, req.Conninfo, kind)
	resp.Checks = checksToWire(checks)
	if req.DryRun && req.Followed && errors.Is(err, stream.ErrPassword) { // doctor lacks the connection string for the remedy
		remedy := a.n.opt.PasswordRemedy(req.Conninfo, kind)
		resp.Checks = checksToWire([]follow.Check{{Name: stream.NeedPassword, Level: follow.LevelError, Message: err.Error(), Remedy: remedy}})
		return resp, nil
	}
	if err != nil {
		return nil, adminError(err)
	}
	if !req.Followed && kind != pg.KindReplay {
		resp.SortOrder = primaryconf.TrySortOrder(ctx, a.n.opt.Connector, req.Conninfo)
	}
	if req.DryRun {
		if !req.Followed {
			history, parting := a.n.follow.Attacher.DryAttach(ctx, req.Conninfo, kind, req.NewHistory)
			resp.Checks = slices.Concat(resp.Checks, checksToWire(history), a.n.checkLeftBehind(ctx, parting))
		}
		return resp, nil
	}
	attached, err := a.n.follow.Attacher.Attach(ctx, req.Conninfo, kind, req.NewHistory)
	if err != nil {
		return nil, adminError(withMissing(err, checks))
	}
	resp.Recorded = true
	resp.SegmentLsn = uint64(attached.Segment)
	resp.Checks = append(resp.Checks, a.n.checkLeftBehind(ctx, attached.Parting)...)
	return resp, nil
}

// withMissing adds what the preflight found missing: a server with wal_level = minimal, say, refuses us for want of walsenders.
func withMissing(err error, checks []follow.Check) error {
	cause := err.Error()
	for _, c := range checks {
		if c.Level == follow.LevelError && !strings.Contains(c.Message, cause) {
			err = fmt.Errorf("%w\n%s: %s", err, c.Name, c.Message)
		}
	}
	return err
}

func (a *admin) Detach(ctx context.Context, req *pb.DetachRequest) (*pb.DetachResponse, error) {
	if err := a.n.failover.CheckNoSender(); err != nil {
		return nil, adminError(err)
	}
	d, err := a.n.follow.Attacher.Detach(ctx, follow.DetachOptions{Force: req.Force, AbandonMounts: req.AbandonMounts, OnlyReplay: req.OnlyReplay})
	if d == nil {
		return nil, adminError(err)
	}
	return &pb.DetachResponse{DroppedSlots: d.Dropped, Sql: d.SQL, Message: d.Message}, adminError(err)
}

// DropHistory marks history as deleted, or takes that back.
func (a *admin) DropHistory(ctx context.Context, r *pb.DropHistoryRequest) (*pb.DropHistoryResponse, error) {
	_, err := a.n.cluster.Propose(ctx, &command.DropHistory{Branch: r.Branch, Undo: r.Undo, Force: r.Force})
	return &pb.DropHistoryResponse{}, adminError(err)
}

// adminError gives the errors of following a primary their codes, from which the command line makes its exit codes.
func adminError(err error) error {
	if err == nil {
		return nil
	}
	code := codes.Internal
	var refused *cluster.RejectedError
	switch {
	case errors.Is(err, stream.ErrConninfo):
		code = codes.InvalidArgument
	case errors.Is(err, stream.ErrUnreachable), errors.Is(err, stream.ErrStarting), errors.Is(err, context.DeadlineExceeded), errors.Is(err, cluster.ErrNoLeader):
		code = codes.Unavailable
	case errors.Is(err, follow.ErrState), errors.As(err, new(host.HangError)), errors.As(err, &refused):
		code = codes.FailedPrecondition
	}
	return pageapi.StatusWithReason(status.New(code, err.Error()), reasonOf(err)).Err()
}

// reasonOf classifies an error of following a primary.
func reasonOf(err error) pageapi.Reason {
	switch {
	case errors.Is(err, stream.ErrSystem):
		return pageapi.OtherSystem
	case stream.LoginRefused(err):
		return pageapi.LoginRefused
	case errors.Is(err, follow.ErrArchiveGap):
		return pageapi.ArchiveGap
	}
	return pageapi.OtherReason
}

func (a *admin) Status(ctx context.Context, _ *pb.StatusRequest) (*pb.StatusResponse, error) {
	resp := a.n.clusterStatus(ctx)
	s := a.n.cluster.State()
	a.n.describeSuccession(ctx, s, resp.Follow)
	resp.Primary = a.n.PrimaryStatus(s)
	addLeases(resp, s, time.Now())
	for i, l := range s.Leases {
		resp.Leases[i].Mount = a.n.MountStatus(s, l)
	}
	return resp, nil
}

func (a *admin) Info(ctx context.Context, _ *pb.InfoRequest) (*pb.InfoResponse, error) {
	s := a.n.cluster.State()
	var progress map[string]*pb.NodeProgress
	if s.Main != 0 && !a.n.isBranch {
		progress = a.n.nodesProgress(ctx)
	}
	resp := &pb.InfoResponse{Cluster: a.n.opt.ClusterName, Notes: a.n.walNotes(progress), Retention: s.Kept().String(), Proof: proofToWire(s)}
	for _, b := range a.n.shownBranches() {
		info, err := a.n.branchInfo(ctx, b)
		if err != nil {
			return nil, status.Error(codes.Internal, err.Error())
		}
		a.n.backupInfo(ctx, b, info)
		info.Losses = lossesOf(s.Line(b), progress)
		if info.Alias != "" && !a.n.isBranch {
			info.Damaged, info.UninspectedShards = a.n.clusterDamage(ctx, a.n.opt.Damage.Known(ctx), progress)
		}
		resp.Branches = append(resp.Branches, info)
	}
	return resp, nil
}

func (n *Services) branchInfo(ctx context.Context, b uint32) (*pb.BranchInfo, error) {
	p, _ := n.store.Progress(b)
	info := &pb.BranchInfo{Number: b, Timeline: p.Timeline, OldestLsn: uint64(n.store.Oldest(b)), NewestLsn: uint64(p.Readable)}
	h := n.cluster.State().Horizon(b)
	info.PlannedLsn, info.HorizonLsn = uint64(h.Planned), uint64(h.Applied)
	info.Expired = h.Expired
	if b == n.cluster.State().MainBranch() {
		info.Alias = "main"
	}
	info.Parent, info.ForkLsn = p.Parent, uint64(p.Fork)
	if x := n.cluster.State().Branch(b); x != nil && p.Fork != 0 && !p.Unsharded {
		info.Timeline = x.Timeline // the page store has its parent's until the first record
	}
	if at, left := leftAt(n.cluster.State(), b); left && (p.Horizon > at || n.cluster.State().ReadAgain(b)) {
		// The abandoned commits have expired, so they cannot be listed.
		info.LeftLsn = uint64(at)
	} else if left {
		list, count, err := lost(ctx, n.store, b, at)
		if err != nil {
			return nil, err
		}
		info.LeftLsn, info.LostCount = uint64(at), uint64(count)
		for _, c := range list {
			info.Lost = append(info.Lost, &pb.LostCommit{Xid: c.XID, TimeUs: int64(c.Time), Lsn: uint64(c.End)})
		}
	}
	if u := p.Unredone; u != nil && u.Metadata != 0 {
		info.Unproven = append(info.Unproven, "cannot be restored from "+u.Metadata.String()+" on: "+u.Reason)
	}
	if p.Unproven != 0 {
		info.Unproven = append(info.Unproven, "from "+p.Unproven.String()+" on: "+p.UnprovenReason)
	}
	if x := n.cluster.State().Branch(b); b != 0 && x != nil {
		if x.Hole != "" {
			info.Holes = append(info.Holes, x.Hole)
		}
		if x.Dropped > 0 {
			info.DroppedHours = uint32(max(1, command.DroppedHours+1-x.Dropped))
		}
	}
	if hole := n.cluster.State().Follow.Hole; hole != "" && info.Alias != "" {
		info.Holes = append(info.Holes, hole)
	}
	note, err := n.pages.note(b)
	if err != nil {
		return info, nil // an import is under way
	}
	info.Major, info.SystemIdentifier = uint32(note.Major), note.SystemIdentifier
	if info.RestorePoints, err = restorePoints(n.store, b); err != nil {
		return nil, err
	}
	_, first, err := n.store.Neighbours(b, pg.LSN(info.OldestLsn))
	if err != nil {
		return nil, err
	}
	last, _, err := n.store.Neighbours(b, p.Readable)
	if err != nil {
		return nil, err
	}
	if first != nil {
		info.OldestTimeUs = new(int64(first.Time))
	}
	if last != nil {
		info.NewestTimeUs = new(int64(last.Time))
	}
	return info, nil
}

const (
	tailPiece = 64 << 10 // of WAL that one message of ReadTail has
	walMemory = 1 << 20  // that a call takes which reads WAL files
)

func (a *admin) ReadTail(req *pb.ReadTailRequest, s pb.AdminService_ReadTailServer) error {
	if err := a.n.refuseWAL(req.Branch); err != nil {
		return err
	}
	tail, err := a.n.follow.Files.Tail(s.Context(), req.Branch, pg.LSN(req.Lsn))
	if err != nil {
		return status.Error(codes.NotFound, err.Error())
	}
	if err := s.Send(&pb.ReadTailResponse{LastLsn: uint64(tail.Last), EndLsn: uint64(tail.End)}); err != nil {
		return err
	}
	for piece := range slices.Chunk(tail.Data, tailPiece) {
		if err := s.Send(&pb.ReadTailResponse{Data: piece}); err != nil {
			return err
		}
	}
	return nil
}

func (a *admin) ReadWALFile(req *pb.ReadWALFileRequest, s pb.AdminService_ReadWALFileServer) error {
	fail := func(err error) error {
		switch {
		case err == nil || status.Code(err) != codes.Unknown:
			return err
		case errors.Is(err, follow.ErrNoWAL):
			return status.Error(codes.NotFound, err.Error())
		case errors.Is(err, follow.ErrNotStreaming):
			return status.Error(codes.OutOfRange, err.Error())
		case errors.Is(err, follow.ErrSwitching):
			return status.Error(codes.Unavailable, err.Error())
		}
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	if err := a.n.refuseWAL(req.Branch); err != nil { // not NotFound, which would end a recovery early
		return status.Error(codes.FailedPrecondition, status.Convert(err).Message())
	}
	files := a.n.follow.Files
	if tli, err := wal.ParseHistoryName(req.Name); err == nil {
		b, err := files.History(req.Branch, tli)
		if err != nil {
			return fail(err)
		}
		return s.Send(&pb.ReadWALFileResponse{Data: b})
	}
	release, err := pageapi.Hold(s.Context(), walMemory)
	if err != nil {
		return err
	}
	defer release()
	if req.FromLsn != 0 {
		limit := ^pg.LSN(0)
		if req.Confirmed {
			limit = a.n.failover.ConfirmedIn(s.Context(), req.Name)
		}
		if limit <= pg.LSN(req.FromLsn) {
			return status.Error(codes.NotFound, "no majority of the nodes is known to have more WAL")
		}
		return fail(files.Part(s.Context(), req.Branch, req.Name, pg.LSN(req.FromLsn), func(at pg.LSN, piece []byte) error {
			if at >= limit {
				return nil
			}
			piece = piece[:min(pg.LSN(len(piece)), limit-at)]
			return s.Send(&pb.ReadWALFileResponse{AtLsn: uint64(at), Data: piece})
		}))
	}
	var abandoned, unconfirmed uint32
	if req.Branch == 0 {
		abandoned = files.Abandoned(req.Name)
		unconfirmed = a.n.failover.Unconfirmed(s.Context(), req.Name)
	}
	return fail(files.Segment(s.Context(), req.Branch, req.Name, func(end pg.LSN, piece []byte) error {
		return s.Send(&pb.ReadWALFileResponse{EndLsn: uint64(end), Data: piece, AbandonedBytes: abandoned, UnconfirmedBytes: unconfirmed})
	}))
}

func (a *admin) Check(_ *pb.CheckRequest, s pb.AdminService_CheckServer) error {
	var sendErr error
	broken := false
	walked, err := a.n.store.Check(s.Context(), func(v chunk.Violation) {
		if broken = true; sendErr == nil {
			sendErr = s.Send(&pb.CheckResponse{Violation: v.Key + " at " + v.LSN.String() + ": " + v.Text})
		}
	})
	if err := errors.Join(err, sendErr); err != nil {
		return status.Error(codes.Internal, err.Error())
	}
	if broken {
		// What of it is corrupt pages is looked for shard by shard, so that it is repaired.
		for _, branch := range a.n.store.Branches() {
			if err := a.n.store.Scrub(s.Context(), branch, func(shard placement.Shard, err error) {
				if sendErr == nil {
					sendErr = s.Send(&pb.CheckResponse{Violation: fmt.Sprintf("shard %d of lineage %d is corrupt: %v; "+
						"it will be fetched again from another replica or the object store, if one of them has it", shard, branch, err)})
				}
			}); err != nil {
				return status.Error(codes.Internal, err.Error())
			}
		}
		if sendErr != nil {
			return status.Error(codes.Internal, sendErr.Error())
		}
	}
	return s.Send(&pb.CheckResponse{Done: true, Keys: walked.Keys, Bytes: walked.Bytes})
}
