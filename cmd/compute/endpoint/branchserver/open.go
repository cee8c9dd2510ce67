package branchserver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/endpoint/branchroles"
	"everpage/cmd/compute/endpoint/masking"
	"everpage/cmd/internal/session"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// open initializes a branch that nobody has been let into, and tells the cluster the outcome. A failure that another
// attempt might not have is not recorded; the next epoch then starts from the fork again.
func (s *server) open(ctx context.Context, admin *pgconn.PgConn) error {
	s.log.Info("initializing the branch")
	req := &pb.OpenBranchRequest{Epoch: s.epoch}
	err := s.initialize(ctx, admin, req)
	if err == nil {
		err = s.flush(ctx)
	}
	if err != nil && (ctx.Err() != nil || !lasting(err)) {
		return fmt.Errorf("could not initialize branch %q: %w", s.granted.Branch.Name, err)
	} else if err != nil {
		req.Failure = err.Error()
		err = fmt.Errorf("branch %q could not be initialized: %w", s.granted.Branch.Name, err)
	}
	committed, _, _ := s.quorum.watch()
	req.Lsn = uint64(committed)
	if err != nil {
		s.stop(err) // before the fence that a failure causes gives another reason
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), wakeWait)
	defer cancel()
	_, told := call(ctx, s.client, func(c pb.BranchServiceClient) (*pb.OpenBranchResponse, error) { return c.OpenBranch(ctx, req) })
	return errors.Join(err, told)
}

// lasting reports whether an error is the fault of the script or the data, rather than of the server or its storage.
func lasting(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return errors.Is(err, masking.ErrRefused) || errors.Is(err, branchroles.ErrLoginExists) || ok && !slices.Contains([]string{"08", "40", "53", "58", "XX"}, e.Code[:2]) && !strings.HasPrefix(e.Code, "57P")
}

// initialize runs the script and creates the login. It records the outcome of masking in req.
func (s *server) initialize(ctx context.Context, admin *pgconn.PgConn, req *pb.OpenBranchRequest) error {
	b, script := s.granted.Branch, s.granted.Init
	if err := session.RollBackPrepared(ctx, s.config.Load()); err != nil {
		return err
	}
	if !b.Restricted {
		if script != "" {
			if err := s.mask(ctx, req); err != nil {
				return err
			}
		}
		return branchroles.CreateAdmin(ctx, admin, b.Login)
	}
	config := s.config.Load().Copy()
	config.Database, config.RuntimeParams["client_encoding"] = b.Database, "UTF8"
	if !b.KeepLargeObjects {
		if err := masking.RemoveLargeObjects(ctx, config); err != nil {
			return fmt.Errorf("could not remove the source's large objects: %w", err)
		}
	}
	user := session.ForQuery(config, b.Database)
	if err := s.createDeveloper(ctx, config); err != nil || script == "" {
		return err
	}
	user.User, user.AfterConnect = b.Login, nil
	user.RuntimeParams = map[string]string{"client_encoding": "UTF8", "synchronous_commit": "local"} // the others need a superuser
	return masking.RunScript(ctx, user, script)
}

func (s *server) mask(ctx context.Context, req *pb.OpenBranchRequest) error {
	b, config := s.granted.Branch, s.config.Load().Copy()
	config.Database = b.Database
	marked := b.Masking == pb.Masking_MASKING_ERASED && b.MaskedDatabase == b.Database // by an ancestor's script
	notes, err := masking.Run(ctx, config, masking.Options{
		Major: s.writer.Major, Script: s.granted.Init, KeepLargeObjects: b.KeepLargeObjects || marked,
		InheritsMask: marked, Accepted: s.granted.AcceptedFindings,
	})
	if err == nil {
		req.Masking, req.Notes = pb.Masking_MASKING_ERASED, notes
	}
	return err
}

// createDeveloper creates the login of a developer's branch.
func (s *server) createDeveloper(ctx context.Context, config *pgconn.Config) error {
	b := s.granted.Branch
	erased := b.Masking == pb.Masking_MASKING_ERASED
	roles := branchroles.Branch{Login: b.Login, Major: s.writer.Major, HasParentBranch: b.Parent != b.Source, KeepLargeObjects: erased}
	if !erased && b.Masking != pb.Masking_MASKING_NONE {
		return branchroles.Restrict(ctx, config, roles)
	}
	if err := branchroles.Confine(ctx, config, roles); err != nil {
		return err
	}
	renamed := s.config.Load().Copy()
	renamed.User = branchroles.Superuser
	s.config.Store(renamed)
	return nil
}
