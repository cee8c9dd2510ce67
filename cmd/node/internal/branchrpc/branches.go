// Package branchrpc handles the calls that create, change, wake and remove branches, and decides who may make them.
package branchrpc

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

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	"everpage/cmd/node/internal/named"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Service implements the calls of pb.BranchServiceServer that read or change the cluster's state, for one source or
// branch.
type Service struct {
	pb.UnimplementedBranchServiceServer
	Cluster  *cluster.Cluster // the view of the source or branch that a call names
	Source   *cluster.Cluster // the view of its source
	IsBranch bool
	Named    *named.Keeper
	Store    *chunk.Store

	Readable     func(context.Context, pageapi.Position) (pageapi.Position, error) // waits until a position can be read
	Connect      func() (*pageapi.Client, error)                                   // to the pages of the source, as this node
	CaptureFiles func(context.Context, pageapi.Position)                           // reads the primary's configuration files if they apply there
	SetTimeline  func(*command.PutNamedBranch) error
	AwaitRoot    func(context.Context) // waits until the object store has the current state
	OwnerOf      func(pki.Identity) string
	Status       func(error) error // converts an error of the cluster for gRPC
}

// barrierWait bounds a read barrier that is optional.
const barrierWait = 500 * time.Millisecond

// owns reports whether a branch is a developer's own.
func owns(who pki.Identity, b *command.NamedBranch) bool { return b.Restricted && b.Owner == who.Name }

// MaySee reports whether somebody may learn that a branch exists.
func MaySee(who pki.Identity, b *command.NamedBranch, source fsm.SourceInfo) bool {
	if who.Role == pki.Developer {
		return !b.Hidden() && (owns(who, b) || slices.Contains(who.Sources, b.Name))
	}
	return who.MaySee(cmp.Or(source.Name, command.DefaultSource))
}

// find returns the branch that a call names. Of the developers, only its owner gets it.
func (s *Service) find(ctx context.Context) (*command.NamedBranch, error) {
	who, name := pageapi.Caller(ctx), s.Cluster.State().SourceName()
	b := s.Cluster.State().Named.Name(name)
	switch {
	case !s.IsBranch:
		return nil, status.Errorf(codes.NotFound, "%q is a source, not a branch", name)
	case b == nil:
		return nil, status.Errorf(codes.NotFound, "branch %q does not exist", name)
	case who.Role == pki.Developer && !owns(who, b):
		return nil, status.Errorf(codes.PermissionDenied, "branch %q does not belong to %s; make a branch of it with \"everpage branch create NAME --from %[1]s\"", name, who.Name)
	}
	return b, nil
}

// findLatest is find after a read barrier.
func (s *Service) findLatest(ctx context.Context) (*command.NamedBranch, error) {
	if err := s.Cluster.ReadBarrier(ctx); err != nil {
		return nil, s.Status(err)
	}
	return s.find(ctx)
}

// syncBriefly attempts a read barrier, for a call that must also be answered without a majority.
func (s *Service) syncBriefly(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, barrierWait)
	defer cancel()
	_ = s.Cluster.ReadBarrier(ctx)
}

// findOwn is findLatest for a call that discards the branch's data.
func (s *Service) findOwn(ctx context.Context, action string) (*command.NamedBranch, error) {
	b, err := s.findLatest(ctx)
	if err != nil {
		return nil, err
	}
	if b.Hidden() {
		return nil, status.Errorf(codes.NotFound, "branch %q does not exist", b.Name)
	}
	if who := pageapi.Caller(ctx); who.Role == pki.Reader && b.Owner != who.Name {
		return nil, status.Errorf(codes.PermissionDenied, "branch %q belongs to %s: only its owner or an admin can %s it", b.Name, cmp.Or(b.Owner, "an admin"), action)
	}
	return b, nil
}

var maskingToWire = map[command.Masking]pb.Masking{
	command.Unmasked:           pb.Masking_MASKING_NONE,
	command.MaskedByPrivileges: pb.Masking_MASKING_PRIVILEGES,
	command.Erased:             pb.Masking_MASKING_ERASED,
}

func branchToWire(b *command.NamedBranch, all fsm.Named, source fsm.SourceInfo) *pb.Branch {
	w := &pb.Branch{
		Name: b.Name, Source: cmp.Or(source.Name, command.DefaultSource), Owner: b.Owner, State: "asleep", Failure: b.Failure, Restricted: b.Restricted, Masked: b.Masked,
		HasInit: b.Init != "", Database: b.Database, Login: b.Login(), CreatedUs: b.CreatedUS, ExpiresUs: b.ExpiresUS, Number: b.Number, ForkLsn: uint64(b.Fork),
		OpenedLsn: uint64(b.Opened), Bytes: b.Bytes, Label: b.Label, Outdated: b.Outdated,
	}
	masking, database := all.Masking(b)
	w.Masking, w.MaskedDatabase = maskingToWire[masking], database
	for a := range all.Ancestry(b) {
		w.KeepLargeObjects = w.KeepLargeObjects || a.KeepLargeObjects
	}
	w.Parent = cmp.Or(b.From, w.Source)
	w.StoreBytes = StoreBytes(b)
	switch e := b.Open(); {
	case b.Revoked:
		w.State = "revoked"
	case b.Expired(time.Now().UnixMicro()):
		w.State = "expired"
	case b.Failure != "":
		w.State = "failed"
	case b.CheckComplete() != nil:
		w.State, w.Failure = "incomplete", b.CheckComplete().Error()
	case e != nil && !e.Fenced:
		w.State, w.Door = "awake", e.Door
	}
	return w
}

// StoreBytes returns the size of a lineage in the object store.
func StoreBytes(b *command.NamedBranch) (n uint64) {
	for _, l := range b.Backup {
		n += uint64(l.Length)
	}
	return n
}

// withPassword describes a branch to somebody who may connect to it.
func (s *Service) withPassword(b *command.NamedBranch) *pb.Branch {
	all := s.Cluster.State().Named
	w := branchToWire(b, all, s.Source.State().Source)
	w.Password, w.Notes, w.Refreshes = b.Password, b.Notes, b.Refreshes
	if b.Unaccepted.Count() > 0 {
		w.Unaccepted, w.AcceptCode = b.Unaccepted.List(command.MaxAdditions), b.Unaccepted.Code()
	}
	for _, earlier := range all.Earlier(b) {
		w.EarlierNumbers = append(w.EarlierNumbers, earlier.Number)
	}
	return w
}

// GetBranch implements pb.BranchServiceServer.
func (s *Service) GetBranch(ctx context.Context, _ *pb.GetBranchRequest) (*pb.Branch, error) {
	b, err := s.find(ctx)
	if err == nil && b.Opened == 0 && b.Open() != nil { // another node may just have recorded the outcome
		s.syncBriefly(ctx)
		b, err = s.find(ctx)
	}
	if err != nil {
		return nil, err
	}
	w := s.withPassword(b)
	if b.Revoked || b.Restricted && b.Outdated {
		w.OpenedLsn = 0 // SQL endpoints of all releases then refuse its past
	}
	return w, nil
}

// ListBranches implements pb.BranchServiceServer.
func (s *Service) ListBranches(ctx context.Context, _ *pb.ListBranchesRequest) (*pb.ListBranchesResponse, error) {
	s.syncBriefly(ctx)
	resp, who := &pb.ListBranchesResponse{}, pageapi.Caller(ctx)
	for _, view := range s.Cluster.State().Views() {
		superseded := map[string]fsm.Named{} // they precede their branch, and count toward its size
		for _, b := range view.Named {
			if b.Superseded() {
				superseded[b.Name] = append(superseded[b.Name], b)
			}
			if b.Superseded() || b.Hidden() || !MaySee(who, b, view.Source) {
				continue
			}
			w := branchToWire(b, view.Named, view.Source)
			for _, old := range superseded[b.Name] {
				w.Bytes, w.StoreBytes = w.Bytes+old.Bytes, w.StoreBytes+StoreBytes(old)
			}
			if who.Role == pki.Status || (who.Role == pki.Developer && !owns(who, b)) { // an error may quote a row
				w.Failure = ""
			}
			if who.Role != pki.Developer {
				describeRefresh(w, view, b, who.Role != pki.Status)
			}
			resp.Branches = append(resp.Branches, w)
		}
	}
	return resp, nil
}

// maxTTL keeps the expiry within what a time can hold.
const maxTTL = 100 * 365 * 24 * time.Hour

// CreateBranch implements pb.BranchServiceServer.
func (s *Service) CreateBranch(ctx context.Context, r *pb.CreateBranchRequest) (*pb.Branch, error) {
	id, err := command.BranchID(r.Name)
	switch {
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
	if err := s.Cluster.ReadBarrier(ctx); err != nil {
		return nil, s.Status(err)
	}
	who, now := pageapi.Caller(ctx), time.Now()
	c := &command.PutNamedBranch{NamedBranch: command.NamedBranch{
		Name: id, Owner: s.OwnerOf(who), Restricted: who.Role == pki.Developer, Database: r.Database, Init: r.Init, Password: rand.Text(), CreatedUS: now.UnixMicro(),
		KeepLargeObjects: r.KeepLargeObjects,
	}}
	if err := checkScript(&c.NamedBranch); err != nil {
		return nil, err
	}
	if err := s.acceptFindings(ctx, &c.NamedBranch, r.AcceptedFindings); err != nil {
		return nil, err
	}
	if id != r.Name {
		c.Label = r.Name
	}
	if s.IsBranch {
		c.From = s.Cluster.State().SourceName()
	}
	if r.TtlSeconds != 0 {
		c.ExpiresUS = now.Add(time.Duration(r.TtlSeconds) * time.Second).UnixMicro()
	}
	for _, cert := range s.Cluster.State().Security.Certificates {
		if cert.Name == who.Name && !cert.Revoked && cert.Expires > now.Unix() {
			c.Quota = max(c.Quota, cert.Quota)
		}
	}
	if err := s.place(ctx, c, r.At); err != nil {
		return nil, err
	}
	return s.put(ctx, c)
}

// checkScript refuses an invalid script, and an option that does not apply to it.
func checkScript(b *command.NamedBranch) error {
	switch {
	case len(b.Init) > command.MaxInit:
		return status.Error(codes.InvalidArgument, "the script is larger than "+pg.FormatSize(command.MaxInit))
	case !utf8.ValidString(b.Init) || strings.ContainsRune(b.Init+b.Database, 0):
		return status.Error(codes.InvalidArgument, "the script and the database name must be UTF-8 without zero bytes")
	case b.KeepLargeObjects && !b.Masks():
		return status.Error(codes.InvalidArgument, "--keep-large-objects requires --init, and does not apply to a developer's branch")
	}
	return nil
}

// requireSenderFormat raises the cluster to fsm.SenderFormat for an action that needs it.
func (s *Service) requireSenderFormat(ctx context.Context, action string) error {
	const format = fsm.SenderFormat
	switch state := s.Cluster.State(); {
	case state.Format >= format:
		return nil
	case !state.AllKnow(format):
		return status.Errorf(codes.FailedPrecondition, "cannot %s until all nodes run a release that supports it", action)
	}
	_, err := s.Source.Propose(ctx, &command.RaiseFormat{Format: format})
	return s.Status(err)
}

// checkScriptPlace refuses to run a superuser's script on data that a developer has written.
func (s *Service) checkScriptPlace(c *command.PutNamedBranch) error {
	for a := range s.Cluster.State().Named.Ancestry(&c.NamedBranch) {
		if a.Restricted && c.Masks() {
			return status.Errorf(codes.FailedPrecondition,
				"cannot run --init below the developer's branch %q, because its triggers and functions would run as a superuser", a.Name)
		}
	}
	return nil
}

// importWait bounds the wait for the flush and the proposal that end an import.
const importWait = 30 * time.Second

// awaitImport waits until Raft has recorded that a lineage's base backup is complete. The pages can be read a moment
// earlier, and "everpage attach --wait" returns then.
func (s *Service) awaitImport(ctx context.Context, lineage uint32) error {
	ctx, cancel := context.WithTimeout(ctx, importWait)
	defer cancel()
	_, err := s.Cluster.Until(ctx, func(state *cluster.State) bool {
		b := state.Branch(lineage)
		return b == nil || b.Imported // Raft refuses a lineage that does not exist
	})
	if err != nil {
		return status.Errorf(codes.FailedPrecondition, "the base backup of lineage %d is not complete: %v", lineage, err)
	}
	return nil
}

func (s *Service) put(ctx context.Context, c *command.PutNamedBranch) (*pb.Branch, error) {
	if err := s.checkScriptPlace(c); err != nil {
		return nil, err
	}
	if err := s.awaitImport(ctx, c.Parent); err != nil {
		return nil, err
	}
	if _, err := s.Cluster.Propose(ctx, c); err != nil {
		return nil, s.Status(err)
	}
	b := s.Cluster.State().Named.Name(c.Name)
	if b == nil || b.Password != c.Password {
		return nil, status.Errorf(codes.FailedPrecondition, "branch %q was removed concurrently", c.Name)
	}
	s.AwaitRoot(ctx)
	return s.withPassword(b), nil
}

// RemoveBranch implements pb.BranchServiceServer.
func (s *Service) RemoveBranch(ctx context.Context, r *pb.RemoveBranchRequest) (*pb.Branch, error) {
	b, err := s.findOwn(ctx, "remove")
	if err != nil {
		return nil, err
	}
	if r.CreatedUs != 0 && r.CreatedUs != b.CreatedUS {
		return nil, status.Errorf(codes.FailedPrecondition, "branch %q was replaced concurrently", b.Name)
	}
	if _, err := s.Cluster.Propose(ctx, &command.DropNamedBranch{Branch: b.Number, Force: r.Force}); err != nil {
		return nil, s.Status(err)
	}
	if now := s.Cluster.State().Named.Name(b.Name); now != nil && now.Password == b.Password {
		return nil, status.Errorf(codes.FailedPrecondition, "branch %q was reset concurrently; try again", b.Name)
	}
	s.AwaitRoot(ctx)
	return branchToWire(b, s.Cluster.State().Named, s.Source.State().Source), nil
}

// place fills in where a branch forks off its parent, and what it inherits.
func (s *Service) place(ctx context.Context, c *command.PutNamedBranch, point *pb.BranchPoint) error {
	state := s.Source.State()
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
	default:
		if point.Latest && !from.SameHistory(state.Named.Number(point.Branch)) { // the parent has started anew meanwhile
			point = &pb.BranchPoint{Latest: true}
		}
		if at, err = s.locate(ctx, from, point); err != nil {
			return err
		}
		if c.Restricted && !from.Restricted && state.Keeper(at.Branch, at.LSN) != state.Keeper(from.Number, at.LSN) {
			return status.Errorf(codes.PermissionDenied, "a restore of branch %q has abandoned the target; use another one", from.Name)
		}
	}
	if at, err = s.Readable(ctx, at); err != nil {
		return pageapi.StatusError(err)
	}
	if from == nil {
		s.CaptureFiles(ctx, at)
	}
	c.Database = cmp.Or(c.Database, "postgres")
	c.Masked = c.Masks()
	if from != nil {
		c.FromNumber = from.Number
		c.Masked = c.Masked || (from.Masked && from.Database == c.Database)
	}
	c.Parent, c.Fork = state.Keeper(at.Branch, at.LSN), at.LSN
	return pageapi.StatusError(s.SetTimeline(c))
}

// locate returns a readable position in the history of a branch, which starts at the end of its initialization.
func (s *Service) locate(ctx context.Context, b *command.NamedBranch, point *pb.BranchPoint) (at pageapi.Position, err error) {
	at = pageapi.Position{Branch: cmp.Or(point.Branch, b.Number), LSN: pg.LSN(point.Lsn)}
	if !b.SameHistory(s.Source.State().Named.Number(at.Branch)) {
		return at, status.Errorf(codes.InvalidArgument, "the position is not in the history of branch %q", b.Name)
	}
	if point.Latest {
		if at.LSN, err = s.Named.Newest(ctx, at.Branch); err != nil {
			return at, s.Status(err)
		}
	}
	if b.Opened == 0 || at.LSN < b.Opened {
		return at, status.Errorf(codes.OutOfRange, "the target is before branch %q was opened; use a later one", b.Name)
	}
	if at, err = s.Readable(ctx, at); err != nil {
		return at, pageapi.StatusError(err)
	}
	p, _ := s.Store.Progress(at.Branch)
	at.LSN = min(at.LSN, p.Resume) // other nodes may not count the page header behind it as readable
	return at, nil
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
	case from == nil || from.Hidden():
		return status.Errorf(codes.NotFound, "branch %q does not exist", c.From)
	case developer && !owns(who, from) && !slices.Contains(who.Sources, from.Name):
		return denied("%s may not make branches of branch %q", who, from.Name)
	case c.Restricted && !owns(pki.Identity{Name: c.Owner}, from) && !from.Masked: // its name may have been given to another branch since
		return denied("%s may not make branches of branch %q, because no administrator's --init script has run there", who, from.Name)
	case from.Expired(time.Now().UnixMicro()):
		return status.Errorf(codes.FailedPrecondition, "branch %q has expired", from.Name)
	case from.CheckComplete() != nil:
		return status.Error(codes.FailedPrecondition, from.CheckComplete().Error())
	case from.Init != "" && from.Opened == 0:
		return status.Errorf(codes.FailedPrecondition, "the --init script of branch %q has not finished", from.Name)
	}
	if c.Database = cmp.Or(c.Database, from.Database); c.Restricted && c.Database != from.Database {
		return denied("%s may use only database %q of branch %q", who, from.Database, from.Name)
	}
	return nil
}
