package rpc

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/retention"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// SetRetention says how long history is kept.
func (s *backupService) SetRetention(ctx context.Context, r *pb.SetRetentionRequest) (*pb.SetRetentionResponse, error) {
	const most = uint64(command.Forever / time.Second)
	if seconds := max(r.Seconds, r.GetKeepWalSeconds()); seconds > most {
		return nil, status.Errorf(codes.InvalidArgument, "invalid retention of %d seconds: must be at most %d", seconds, most)
	}
	c := &command.SetRetention{Retention: time.Duration(r.Seconds) * time.Second, Bytes: r.WalBytes, SameWindow: r.KeepWindow}
	if err := s.changeKeep(c, r); err != nil {
		return nil, err
	}
	if leader := s.recorder(); leader != nil {
		if resp, err := leader.SetRetention(ctx, r); status.Code(err) != codes.Unavailable { // else Propose awaits the next leader
			return resp, err
		}
	}
	if _, err := s.n.cluster.Propose(ctx, c); err != nil {
		return nil, adminError(err)
	}
	st := s.n.cluster.State()
	resp := &pb.SetRetentionResponse{Retention: st.Kept().String(), Seconds: uint64(st.Retention / time.Second), WalBytes: st.RetentionBytes, Keep: keepToWire(st)}
	resp.Warning = s.awaitRecorded(ctx, nil)
	for _, t := range s.n.retention.Targets(ctx, st, s.n.retention.Silence) {
		if t.Branch == st.Main {
			resp.HorizonLsn = uint64(max(t.LSN, s.n.store.Oldest(t.Branch)))
		}
	}
	return resp, nil
}

// changeKeep adds to a command those parts of the policy that a request specifies.
func (s *backupService) changeKeep(c *command.SetRetention, r *pb.SetRetentionRequest) error {
	if n := max(r.GetDaily(), r.GetMonthly()); n > command.MaxPoints {
		return status.Errorf(codes.InvalidArgument, "invalid number of points %d: must be at most %d", n, command.MaxPoints)
	}
	if r.Daily != nil {
		c.Keep.Daily, c.Changes = int(*r.Daily), c.Changes|command.KeepDaily
	}
	if r.Monthly != nil {
		c.Keep.Monthly, c.Changes = int(*r.Monthly), c.Changes|command.KeepMonthly
	}
	if r.TimeZone != nil {
		if _, err := time.LoadLocation(*r.TimeZone); err != nil || *r.TimeZone == "" || *r.TimeZone == "Local" {
			return status.Errorf(codes.InvalidArgument, "unknown time zone %q: use a name such as Europe/Berlin or UTC", *r.TimeZone)
		}
		c.Keep.Zone, c.Changes = *r.TimeZone, c.Changes|command.KeepZone
	}
	if r.KeepWalSeconds != nil {
		if _, err := s.objects(); err != nil && *r.KeepWalSeconds != 0 {
			return status.Error(codes.FailedPrecondition, "WAL can be kept only in an object store; start the nodes with --store")
		}
		c.Keep.WAL, c.Changes = time.Duration(*r.KeepWalSeconds)*time.Second, c.Changes|command.KeepWAL
	}
	return nil
}

func keepToWire(s *fsm.State) *pb.KeepPolicy {
	return &pb.KeepPolicy{Daily: uint32(s.Keep.Daily), Monthly: uint32(s.Keep.Monthly), TimeZone: s.Keep.Zone, WalSeconds: uint64(s.Keep.WAL / time.Second)}
}

// Retention tells how long history is kept, and where it begins.
func (s *backupService) Retention(ctx context.Context, r *pb.RetentionRequest) (*pb.RetentionResponse, error) {
	st := s.n.cluster.State()
	resp := &pb.RetentionResponse{
		Seconds:  uint64(st.Retention / time.Second),
		WalBytes: st.RetentionBytes,
		Keep:     keepToWire(st),
		Points:   s.points(st),
		Warning:  s.n.retention.PointsWarning(st),
	}
	targets := map[uint32]retention.Target{}
	for _, t := range s.n.retention.Targets(ctx, s.n.home().cluster.State(), s.n.retention.Silence) {
		targets[t.Branch] = t
	}
	list := st.Branches
	if main := st.Branch(0); s.n.isBranch && main != nil {
		list = []fsm.Branch{*main}
	}
	for _, b := range list {
		h, t := st.Horizon(b.Number), targets[b.Number]
		oldest := s.n.store.Oldest(b.Number)
		bh := &pb.BranchHorizon{
			Branch:         b.Number,
			OldestLsn:      uint64(oldest),
			PlannedLsn:     uint64(h.Planned),
			AppliedLsn:     uint64(h.Applied),
			TargetLsn:      uint64(max(t.LSN, oldest)),
			HeldBy:         t.HeldBy,
			OldestLeaseLsn: uint64(st.OldestLease(b.Number)),
		}
		if h.Expired {
			bh.Expired = true
			bh.HeldBy = retention.Keepers(st, b.Number)
		}
		for _, l := range st.Leases {
			if l.Branch == b.Number {
				bh.Leases++
			}
		}
		resp.Branches = append(resp.Branches, bh)
	}
	if r.Costs && !s.n.isBranch {
		s.n.addCosts(ctx, st, resp)
	}
	return resp, nil
}
