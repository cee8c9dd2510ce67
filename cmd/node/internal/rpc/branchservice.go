package rpc

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/chunk/ingest"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal"
	"everpage/wal/pg"
)

// branchService manages branches.
type branchService struct {
	pb.UnimplementedBranchServiceServer
	n *Services
}

// owns reports whether a branch is a developer's own.
func owns(who pki.Identity, b *command.NamedBranch) bool { return b.Restricted && b.Owner == who.Name }

// maySeeBranch reports whether somebody may learn that a branch exists.
func maySeeBranch(who pki.Identity, b *command.NamedBranch, source fsm.SourceInfo) bool {
	if who.Role == pki.Developer {
		return owns(who, b) || slices.Contains(who.Sources, b.Name)
	}
	return who.MaySee(cmp.Or(source.Name, command.DefaultSource))
}

// find returns the branch that a call names. Of the developers, only its owner gets it.
func (s *branchService) find(ctx context.Context) (*command.NamedBranch, error) {
	who, name := pageapi.Caller(ctx), s.n.cluster.State().SourceName()
	b := s.n.cluster.State().Named.Name(name)
	switch {
	case !s.n.isBranch:
		return nil, status.Errorf(codes.NotFound, "%q is a source, not a branch", name)
	case b == nil:
		return nil, status.Errorf(codes.NotFound, "branch %q does not exist", name)
	case who.Role == pki.Developer && !owns(who, b):
		return nil, status.Errorf(codes.PermissionDenied, "branch %q does not belong to %s; make a branch of it with \"everpage branch create NAME --from %[1]s\"", name, who.Name)
	}
	return b, nil
}

// findLatest is find after a read barrier.
func (s *branchService) findLatest(ctx context.Context) (*command.NamedBranch, error) {
	if err := s.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, adminError(err)
	}
	return s.find(ctx)
}

// findOwn is findLatest for a call that discards the branch's data.
func (s *branchService) findOwn(ctx context.Context, action string) (*command.NamedBranch, error) {
	b, err := s.findLatest(ctx)
	if who := pageapi.Caller(ctx); err == nil && who.Role == pki.Reader && b.Owner != who.Name {
		return nil, status.Errorf(codes.PermissionDenied, "branch %q belongs to %s: only its owner or an admin can %s it", b.Name, cmp.Or(b.Owner, "an admin"), action)
	}
	return b, err
}

func branchToWire(b *command.NamedBranch, source fsm.SourceInfo) *pb.Branch {
	w := &pb.Branch{
		Name: b.Name, Source: cmp.Or(source.Name, command.DefaultSource), Owner: b.Owner, State: "asleep", Failure: b.Failure, Restricted: b.Restricted, Masked: b.Masked,
		HasInit: b.Init != "", Database: b.Database, Login: b.Login(), CreatedUs: b.CreatedUS, ExpiresUs: b.ExpiresUS, Number: b.Number, ForkLsn: uint64(b.Fork),
		OpenedLsn: uint64(b.Opened), Bytes: b.Bytes,
	}
	w.Parent = cmp.Or(b.From, w.Source)
	for _, l := range b.Backup {
		w.StoreBytes += uint64(l.Length)
	}
	switch e := b.Open(); {
	case b.Expired(time.Now().UnixMicro()):
		w.State = "expired"
	case b.Failure != "":
		w.State = "failed"
	case e != nil && !e.Fenced:
		w.State, w.Door = "awake", e.Door
	}
	return w
}

// withPassword describes a branch to somebody who may connect to it.
func (s *branchService) withPassword(b *command.NamedBranch) *pb.Branch {
	w := branchToWire(b, s.n.home().source)
	w.Password = b.Password
	return w
}

// GetBranch implements pb.BranchServiceServer.
func (s *branchService) GetBranch(ctx context.Context, _ *pb.GetBranchRequest) (*pb.Branch, error) {
	b, err := s.find(ctx)
	if err != nil {
		return nil, err
	}
	return s.withPassword(b), nil
}

// ListBranches implements pb.BranchServiceServer.
func (s *branchService) ListBranches(ctx context.Context, _ *pb.ListBranchesRequest) (*pb.ListBranchesResponse, error) {
	resp, who := &pb.ListBranchesResponse{}, pageapi.Caller(ctx)
	for _, view := range s.n.cluster.State().Views() {
		for _, b := range view.Named {
			if !maySeeBranch(who, b, view.Source) {
				continue
			}
			w := branchToWire(b, view.Source)
			if who.Role == pki.Status || who.Role == pki.Developer && !owns(who, b) { // an error may quote a row
				w.Failure = ""
			}
			resp.Branches = append(resp.Branches, w)
		}
	}
	return resp, nil
}

// maxTTL keeps the expiry within what a time can hold.
const maxTTL = 100 * 365 * 24 * time.Hour

// CreateBranch implements pb.BranchServiceServer.
func (s *branchService) CreateBranch(ctx context.Context, r *pb.CreateBranchRequest) (*pb.Branch, error) {
	err := command.CheckBranchName(r.Name)
	switch {
	case len(r.Init) > command.MaxInit:
		err = errors.New("the script is larger than " + pg.FormatSize(command.MaxInit))
	case !utf8.ValidString(r.Init) || strings.ContainsRune(r.Init+r.Database, 0):
		err = errors.New("the script and the database name must be UTF-8 without zero bytes")
	case len(r.Database) > 63:
		err = errors.New("a database name has at most 63 bytes")
	case r.TtlSeconds > uint64(maxTTL/time.Second):
		err = errors.New("a branch can live for at most 100 years, or without a limit")
	case r.At == nil:
		err = errors.New("a branch requires a position in its parent")
	}
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if err := s.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, adminError(err)
	}
	who, now := pageapi.Caller(ctx), time.Now()
	c := &command.PutNamedBranch{NamedBranch: command.NamedBranch{
		Name: r.Name, Owner: ownerOf(who), Restricted: who.Role == pki.Developer, Database: r.Database, Init: r.Init, Password: rand.Text(), CreatedUS: now.UnixMicro(),
	}}
	if s.n.isBranch {
		c.From = s.n.source.Name
	}
	if r.TtlSeconds != 0 {
		c.ExpiresUS = now.Add(time.Duration(r.TtlSeconds) * time.Second).UnixMicro()
	}
	for _, cert := range s.n.cluster.State().Security.Certificates {
		if cert.Name == who.Name && !cert.Revoked && cert.Expires > now.Unix() {
			c.Quota = max(c.Quota, cert.Quota)
		}
	}
	if err := s.place(ctx, c, r.At); err != nil {
		return nil, err
	}
	return s.put(ctx, c)
}

// ResetBranch implements pb.BranchServiceServer. A branch that expires gets its whole time again.
func (s *branchService) ResetBranch(ctx context.Context, r *pb.ResetBranchRequest) (*pb.Branch, error) {
	b, err := s.findOwn(ctx, "reset")
	if err != nil {
		return nil, err
	}
	c := &command.PutNamedBranch{NamedBranch: *b, Replaces: b.Number}
	c.Number, c.Epochs, c.Backup, c.CreatedUS = 0, nil, nil, time.Now().UnixMicro()
	if b.ExpiresUS != 0 {
		c.ExpiresUS += c.CreatedUS - b.CreatedUS
	}
	if from := s.n.cluster.State().Named.Name(b.From); from != nil {
		c.FromNumber = from.Number
	}
	if r.At != nil {
		if err := s.place(ctx, c, r.At); err != nil {
			return nil, err
		}
	}
	return s.put(ctx, c)
}

func (s *branchService) put(ctx context.Context, c *command.PutNamedBranch) (*pb.Branch, error) {
	if !s.n.cluster.State().AllKnow(fsm.NamedFormat) { // an older release must not find the command in the log
		return nil, status.Error(codes.FailedPrecondition, "cannot create a branch until all nodes run a release that supports branches")
	}
	if _, err := s.n.cluster.Propose(ctx, c); err != nil {
		return nil, adminError(err)
	}
	b := s.n.cluster.State().Named.Name(c.Name)
	if b == nil || b.Password != c.Password {
		return nil, status.Errorf(codes.FailedPrecondition, "branch %q was removed concurrently", c.Name)
	}
	s.n.home().awaitRoot(ctx)
	return s.withPassword(b), nil
}

// RemoveBranch implements pb.BranchServiceServer.
func (s *branchService) RemoveBranch(ctx context.Context, r *pb.RemoveBranchRequest) (*pb.Branch, error) {
	b, err := s.findOwn(ctx, "remove")
	if err != nil {
		return nil, err
	}
	if r.CreatedUs != 0 && r.CreatedUs != b.CreatedUS {
		return nil, status.Errorf(codes.FailedPrecondition, "branch %q was replaced concurrently", b.Name)
	}
	if _, err := s.n.cluster.Propose(ctx, &command.DropNamedBranch{Branch: b.Number}); err != nil {
		return nil, adminError(err)
	}
	if now := s.n.cluster.State().Named.Name(b.Name); now != nil && now.Password == b.Password {
		return nil, status.Errorf(codes.FailedPrecondition, "branch %q was reset concurrently; try again", b.Name)
	}
	s.n.home().awaitRoot(ctx)
	return branchToWire(b, s.n.home().source), nil
}

// place fills in where a branch forks off its parent, and what it inherits.
func (s *branchService) place(ctx context.Context, c *command.PutNamedBranch, point *pb.BranchPoint) error {
	n := s.n.home()
	state := n.cluster.State()
	from, at := state.Named.Name(c.From), pageapi.Position{Branch: point.Branch, LSN: pg.LSN(point.Lsn)}
	if err := checkParent(pageapi.Caller(ctx), state, c, from); err != nil {
		return err
	}
	var err error
	switch {
	case from == nil && (at.LSN == 0 || at.Branch == 0 || state.Named.Number(at.Branch) != nil):
		return status.Errorf(codes.InvalidArgument, "the position is not in the history of source %q", state.SourceName())
	case from == nil:
	case from.Opened == 0 && point.Latest: // nobody has been let in, so it is what its parent was
		at = pageapi.Position{Branch: from.Number, LSN: from.Fork}
	case point.Latest:
		at.Branch = from.Number
		if at.LSN, err = n.opt.Named.Newest(ctx, from.Number); err != nil {
			return adminError(err)
		}
	case at.Branch != from.Number:
		return status.Errorf(codes.InvalidArgument, "the position is not in the history of branch %q", from.Name)
	case from.Opened == 0 || at.LSN < from.Opened:
		return status.Errorf(codes.OutOfRange, "the target is before branch %q was opened; use a later one", from.Name)
	}
	if at, err = n.pages.Position(ctx, at, resolveWait); err != nil {
		return pageapi.StatusError(err)
	}
	c.Database = cmp.Or(c.Database, "postgres")
	c.Masked = c.Init != "" && !c.Restricted
	if from != nil {
		p, _ := n.store.Progress(from.Number)
		at.LSN = min(at.LSN, p.Resume) // other nodes may not count the page header behind it as readable
		c.FromNumber, c.Masked = from.Number, c.Masked || from.Masked && from.Database == c.Database
	}
	c.Parent, c.Fork = state.Keeper(at.Branch, at.LSN), at.LSN
	return pageapi.StatusError(n.setTimeline(c))
}

// checkParent refuses a parent that cannot have a child now, or that the caller was not given.
func checkParent(who pki.Identity, s *fsm.State, c *command.PutNamedBranch, from *command.NamedBranch) error {
	denied := func(format string, args ...any) error { return status.Errorf(codes.PermissionDenied, format, args...) }
	developer := who.Role == pki.Developer
	switch {
	case c.From == "" && developer && !slices.Contains(who.Sources, s.SourceName()):
		return denied("%s may not make branches of source %q", who, s.SourceName())
	case c.From == "":
		return nil
	case from == nil:
		return status.Errorf(codes.NotFound, "branch %q does not exist", c.From)
	case developer && !owns(who, from) && !slices.Contains(who.Sources, from.Name):
		return denied("%s may not make branches of branch %q", who, from.Name)
	case developer && !owns(who, from) && !from.Masked: // its name may have been given to another branch since
		return denied("%s may not make branches of branch %q, because no administrator's --init script has run there", who, from.Name)
	case from.Expired(time.Now().UnixMicro()):
		return status.Errorf(codes.FailedPrecondition, "branch %q has expired", from.Name)
	case from.Init != "" && from.Opened == 0:
		return status.Errorf(codes.FailedPrecondition, "the --init script of branch %q has not finished", from.Name)
	}
	if c.Database = cmp.Or(c.Database, from.Database); c.Restricted && c.Database != from.Database {
		return denied("%s may use only database %q of branch %q", who, from.Database, from.Name)
	}
	return nil
}

// setTimeline gives a branch the timeline after the one at its fork, as a clone gets. Branches of branches share it, since
// no server ever follows one of them.
func (n *Services) setTimeline(c *command.PutNamedBranch) error {
	control, err := ingest.LoadState(n.store, c.Parent, c.Fork)
	if err != nil {
		return coded(err)
	}
	if parent := n.cluster.State().Named.Number(c.Parent); parent != nil && parent.Timeline == control.Timeline {
		c.Timeline, c.History = parent.Timeline, parent.History
		return nil
	}
	h, ok := n.pages.history(c.Parent, control.Timeline)
	if !ok {
		return pageapi.Errorf(pageapi.Internal, "the history of timeline %d is unknown", control.Timeline)
	}
	left := wal.HistoryEntry{Timeline: h.Timeline, Switch: c.Fork, Reason: "branched by everpage"}
	c.Timeline = h.Timeline + 1
	c.History = wal.History{Timeline: c.Timeline, Parents: append(slices.Clip(h.Parents), left)}.Format()
	return nil
}
