package branchrpc

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/columns"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// A refresh is the reset of a branch that has a superuser's script. No list of the accepted tables and columns is stored:
// they are those at the branch's fork, which is pinned, except for NamedBranch.Unaccepted.

// recordedAdditions is how many names the record of a failed refresh has.
const recordedAdditions = 5

// refresh carries out the reset c of b, unless developers would get tables or columns that nobody has accepted.
func (s *Service) refresh(ctx context.Context, b *command.NamedBranch, c *command.PutNamedBranch, o *pb.RefreshOptions) (*pb.Branch, error) {
	if c.Init != b.Init {
		c.AcceptedFindings = nil
	}
	if err := s.acceptFindings(ctx, &c.NamedBranch, o.GetAcceptedFindings()); err != nil {
		return nil, err
	}
	added, err := s.additions(ctx, b, c)
	if err != nil {
		failure := command.RefreshFailure{Reason: "its tables and columns could not be read"}
		return nil, s.refuseRefresh(ctx, b, failure, fmt.Errorf("branch %q was not refreshed, because %s: %w", b.Name, failure.Reason, err))
	}
	if o.GetAccept() == added.Code() {
		added = command.Additions{}
	}
	if added.Count() > 0 && fsm.DevelopersReach(s.Source.State(), b.Name, time.Now().Unix()) {
		failure := command.RefreshFailure{Reason: "tables or columns were added after its script was accepted", Additions: added.List(recordedAdditions)}
		why := unacceptedError(b.Name, added)
		if o.GetAccept() != "" {
			why = fmt.Errorf("the code of --accept is not that of the current list\n%w", why)
		}
		return nil, s.refuseRefresh(ctx, b, failure, why)
	}
	if c.Init != b.Init && s.Cluster.State().AllKnow(fsm.SenderFormat) { // it ends the sessions of developers on the old data
		if err := s.requireSenderFormat(ctx, "replace a masking script"); err != nil {
			return nil, err
		}
	}
	c.Unaccepted = added
	if o.GetBeside() {
		return s.startRefresh(ctx, c)
	}
	return s.put(ctx, c)
}

// maxFindingBytes bounds the names of the findings that are accepted for a branch.
const maxFindingBytes = 32 << 10

// acceptFindings adds to the findings with which a branch's masking may end.
func (s *Service) acceptFindings(ctx context.Context, b *command.NamedBranch, names []string) error {
	if len(names) == 0 {
		return nil
	}
	all := slices.Compact(slices.Sorted(slices.Values(slices.Concat(b.AcceptedFindings, names))))
	switch {
	case !b.Masks():
		return status.Error(codes.InvalidArgument, "--accept requires --init, and does not apply to a developer's branch")
	case len(strings.Join(all, "")) > maxFindingBytes:
		return status.Error(codes.InvalidArgument, "the names for --accept are longer than "+pg.FormatSize(maxFindingBytes))
	}
	b.AcceptedFindings = all
	return s.requireSenderFormat(ctx, "use --accept")
}

// additions returns the tables and columns that the reset c would give b, and that were not accepted for its script.
func (s *Service) additions(ctx context.Context, b *command.NamedBranch, c *command.PutNamedBranch) (command.Additions, error) {
	last := s.Cluster.State().Named.LastMasked(b.Name)
	if last != nil && last.Parent == c.Parent && last.Fork == c.Fork {
		return last.Unaccepted, nil
	}
	after, err := s.columnsAtFork(ctx, &c.NamedBranch)
	if err != nil {
		return command.Additions{}, err
	}
	if last == nil && c.Init != b.Init { // the first script is accepted for all that exists
		return command.Additions{}, nil
	}
	if last == nil {
		return columns.Added(nil, after, command.Additions{}), nil
	}
	before, err := s.columnsAtFork(ctx, last)
	if err != nil {
		return command.Additions{}, err
	}
	return columns.Added(before, after, last.Unaccepted), nil
}

// columnsAtFork returns the columns that a lineage has before its script runs.
func (s *Service) columnsAtFork(ctx context.Context, b *command.NamedBranch) (columns.Set, error) {
	client, err := s.Connect()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	catalogs, at, err := client.Catalogs(ctx, pageapi.Position{Branch: b.Parent, LSN: b.Fork})
	if err != nil {
		return nil, err
	}
	return columns.Read(ctx, datadir.CatalogSource(catalogs), at.LSN, b.Database)
}

func unacceptedError(name string, added command.Additions) error {
	return fmt.Errorf("branch %q was not refreshed, because developers can reach it, and these tables and columns were added "+
		"after its script was accepted: %s\n"+
		"once the script of the branch, or of --init, masks those that need it, repeat the command and add --accept %s",
		name, added.List(command.MaxAdditions), added.Code())
}

// refuseRefresh records a refresh as failed before it has started, and returns why for its caller.
func (s *Service) refuseRefresh(ctx context.Context, b *command.NamedBranch, failure command.RefreshFailure, why error) error {
	if err := s.failRefresh(ctx, b.Name, "", failure); err != nil {
		why = fmt.Errorf("%w\nthe failure could not be recorded: %s", why, status.Convert(err).Message())
	}
	if pageapi.CodeOf(why) == pageapi.Unavailable {
		return pageapi.StatusError(why)
	}
	return status.Error(codes.FailedPrecondition, why.Error())
}

// failRefresh records a failure, and deletes the hidden branch if one is given.
func (s *Service) failRefresh(ctx context.Context, name, hidden string, failure command.RefreshFailure) error {
	failure.AtUS = time.Now().UnixMicro()
	_, err := s.Cluster.Propose(ctx, &command.FailRefresh{Name: name, Hidden: hidden, Failure: failure})
	return s.Status(err)
}

// startRefresh creates the hidden branch for a reset, and returns it.
func (s *Service) startRefresh(ctx context.Context, c *command.PutNamedBranch) (*pb.Branch, error) {
	if err := s.checkScriptPlace(c); err != nil {
		return nil, err
	}
	name := "refresh-" + strings.ToLower(rand.Text())
	if _, err := s.Cluster.Propose(ctx, &command.StartRefresh{Name: name, Reset: *c}); err != nil {
		return nil, s.Status(err)
	}
	hidden := s.Cluster.State().Named.Name(name)
	if hidden == nil {
		return nil, canceled(c.Name)
	}
	return s.withPassword(hidden), nil
}

func canceled(name string) error {
	return status.Errorf(codes.FailedPrecondition, "the refresh of branch %q was canceled by another reset or a restore, or had stalled", name)
}

// EndRefresh implements pb.BranchServiceServer.
func (s *Service) EndRefresh(ctx context.Context, r *pb.EndRefreshRequest) (*pb.Branch, error) {
	b, err := s.findOwn(ctx, "reset")
	if err != nil {
		return nil, err
	}
	hidden := s.Cluster.State().Named.Refresh(b.Name)
	if hidden == nil || hidden.Name != r.Hidden {
		return nil, canceled(b.Name)
	}
	if r.Failed {
		failure := command.RefreshFailure{Reason: "its script failed, left unmasked values, could not be run or was interrupted"}
		if err := s.failRefresh(ctx, b.Name, hidden.Name, failure); err != nil {
			return nil, err
		}
		return s.withPassword(b), nil
	}
	if _, err := s.Cluster.Propose(ctx, &command.FinishRefresh{Branch: hidden.Number, Force: r.Force}); err != nil {
		return nil, s.Status(err) // the leader deletes the hidden branch
	}
	refreshed := s.Cluster.State().Named.Name(b.Name)
	if refreshed == nil || refreshed.CreatedUS != hidden.CreatedUS {
		return nil, status.Errorf(codes.FailedPrecondition, "branch %q was removed or reset concurrently", b.Name)
	}
	s.AwaitRoot(ctx)
	return s.withPassword(refreshed), nil
}

// describeRefresh adds to a branch in a listing what doctor reports. names is whether the caller may see those of tables.
func describeRefresh(w *pb.Branch, view *fsm.State, b *command.NamedBranch, names bool) {
	w.RefreshFailure = b.FailedRefresh.Reason
	w.RefreshFailedUs = b.FailedRefresh.AtUS
	if names && b.FailedRefresh.Additions != "" {
		w.RefreshFailure += ": " + b.FailedRefresh.Additions
	}
	w.Withheld = view.Named.Unaccepted(b).Count() > 0 && fsm.DevelopersReach(view, b.Name, time.Now().Unix())
}
