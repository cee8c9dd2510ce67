package branchserver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/cmd/internal/session"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// open initializes a branch that nobody has been let into, and tells the cluster the outcome. A failure that another
// attempt might not have is not recorded; the next epoch then starts from the fork again.
func (s *server) open(ctx context.Context, admin *pgconn.PgConn) error {
	req := &pb.OpenBranchRequest{Epoch: s.epoch}
	err := s.initialize(ctx, admin)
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

var (
	errOpenTransaction = errors.New("the script has left a transaction open or prepared")
	errLoginExists     = errors.New("the parent has a role with the name of the branch's login; choose another name for the branch")
)

// lasting reports whether an error is the fault of the script or the data, rather than of the server or its storage.
func lasting(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return errors.Is(err, errOpenTransaction) || errors.Is(err, errLoginExists) || ok && !slices.Contains([]string{"08", "40", "53", "58", "XX"}, e.Code[:2]) && !strings.HasPrefix(e.Code, "57P")
}

func (s *server) initialize(ctx context.Context, admin *pgconn.PgConn) error {
	b, script := s.granted.Branch, s.granted.Init
	if err := session.RollBackPrepared(ctx, s.config); err != nil {
		return err
	}
	if script == "" && !b.Restricted {
		return createLogin(ctx, admin, b)
	}
	config := s.config.Copy()
	config.Database, config.RuntimeParams["client_encoding"] = b.Database, "UTF8"
	own, err := pgconn.ConnectConfig(ctx, config) // admin may be in another database
	if err != nil {
		return err
	}
	defer own.Close(ctx)
	user := session.ForQuery(config, b.Database)
	if !b.Restricted {
		if err := runScript(ctx, user, script, refreshViews); err != nil {
			return err
		}
		if err := scrub(ctx, own, s.writer.Major); err != nil {
			return fmt.Errorf("could not remove what is left of the old values: %w", err)
		}
		return createLogin(ctx, own, b)
	}
	if err := createLogin(ctx, own, b); err != nil {
		return err
	}
	if err := handOver(ctx, own, b); err != nil || script == "" {
		return err
	}
	user.User, user.AfterConnect = b.Login, nil
	user.RuntimeParams = map[string]string{"client_encoding": "UTF8", "synchronous_commit": "local"} // the others need a superuser
	return runScript(ctx, user, script, nil)
}

// runScript sends a script as one query, and then calls after, if that is given.
func runScript(ctx context.Context, config *pgconn.Config, script string, after func(context.Context, *pgconn.PgConn) error) error {
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	conn.Frontend().Send(&pgproto3.Query{String: script})
	var failure error
	for ready := false; !ready; {
		if err := conn.Frontend().Flush(); err != nil {
			return err
		}
		m, err := conn.ReceiveMessage(ctx)
		if err != nil {
			return err
		}
		switch m := m.(type) {
		case *pgproto3.CopyInResponse:
			conn.Frontend().Send(&pgproto3.CopyFail{Message: "a script cannot contain data"})
		case *pgproto3.ErrorResponse:
			if failure = pgconn.ErrorResponseToPgError(m); m.Position > 0 {
				before := []rune(script)
				failure = fmt.Errorf("line %d: %w", 1+strings.Count(string(before[:min(int(m.Position)-1, len(before))]), "\n"), failure)
				if int(m.Position) <= len(before) && before[m.Position-1] == '\\' {
					failure = fmt.Errorf("%w; the script must be plain SQL, without psql's backslash commands", failure)
				}
			}
		case *pgproto3.ReadyForQuery:
			ready = true
		}
	}
	if failure != nil {
		return fmt.Errorf("the --init script failed: %w", failure)
	}
	if conn.TxStatus() != 'I' {
		return errOpenTransaction
	}
	if prepared, err := session.Query(ctx, conn, "SELECT FROM pg_catalog.pg_prepared_xacts"); err != nil {
		return err
	} else if len(prepared) > 0 {
		return errOpenTransaction
	}
	if after == nil {
		return nil
	}
	return after(ctx, conn)
}

// createLogin creates the branch's role, and removes the passwords of the parent. It also removes the settings of roles and
// databases under which a commit could return before the cluster has it.
func createLogin(ctx context.Context, conn *pgconn.PgConn, b *pb.Branch) error {
	exists, err := session.Query(ctx, conn, "SELECT FROM pg_authid WHERE rolname = $1", b.Login)
	if err != nil {
		return err
	}
	verb, superuser := "CREATE", "SUPERUSER"
	if len(exists) > 0 && b.Restricted { // it would get that role's privileges
		return errLoginExists
	} else if len(exists) > 0 {
		verb = "ALTER"
	}
	if b.Restricted {
		superuser = "NOSUPERUSER"
	}
	return session.Exec(ctx, conn, fmt.Sprintf(`%s ROLE %s LOGIN %s NOCREATEROLE NOCREATEDB NOREPLICATION CONNECTION LIMIT -1;
		DELETE FROM pg_auth_members WHERE member = %s;
		UPDATE pg_authid SET rolpassword = NULL WHERE rolpassword IS NOT NULL;
		UPDATE pg_subscription SET subconninfo = '', subenabled = false;
		UPDATE pg_db_role_setting SET setconfig = ARRAY(SELECT s FROM unnest(setconfig) s WHERE s !~ %[5]s) WHERE EXISTS (SELECT FROM unnest(setconfig) s WHERE s ~ %[5]s);
		DELETE FROM pg_db_role_setting WHERE cardinality(setconfig) = 0`,
		verb, pgx.Identifier{b.Login}.Sanitize(), superuser, loginOid(b), `'^(synchronous_commit|log_min_messages)='`))
}

func loginOid(b *pb.Branch) string {
	return "(SELECT oid FROM pg_authid WHERE rolname = " + session.Literal(b.Login) + ")"
}
