package replay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/postmaster"
	"everpage/wal/pg"
)

const (
	socketName = ".s.PGSQL.5432"
	// The server reads autoConf whatever its config_file is, so the file is moved aside before a start or a reload.
	autoConf, autoConfAside = "data/postgresql.auto.conf", "postgresql.auto.conf"
)

// server is the PostgreSQL process. It is observed through a physical replication connection, which needs no database
// or locale, and to which no settings of roles apply.
type server struct {
	work      *workDir
	control   pg.ControlFile
	bin       string
	libraries string
	roles     []string // the first has not been refused

	process *postmaster.Child // nil if stopped
	hasRun  bool
	meets   requirements
	conn    *pgconn.PgConn // nil until the server accepts connections
}

// move renames a file in the work directory, if it exists.
func (s *server) move(from, to string) error {
	if err := os.Rename(s.work.path(from), s.work.path(to)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// start starts the server. Clients cannot find its socket before expose.
func (s *server) start(needs requirements) error {
	if err := errors.Join(s.move(autoConf, autoConfAside), os.RemoveAll(s.work.path(socketName))); err != nil {
		return err
	}
	log, err := os.OpenFile(s.work.path("log"), os.O_WRONLY|os.O_CREATE|os.O_TRUNC|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(filepath.Join(s.bin, "postgres"), s.arguments(needs)...)
	cmd.Dir, cmd.Env = s.work.dir, append(clone.Environment(s.work.account), "LC_ALL=C")
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = log, log, []*os.File{s.work.lock}
	cmd.SysProcAttr = postmaster.Attributes(s.work.account.UID, s.work.account.GID)
	child, err := postmaster.Start(cmd)
	if err != nil {
		return err
	}
	s.process, s.hasRun, s.meets = child, true, needs
	return nil
}

func (s *server) expose() error { return os.Symlink("run/"+socketName, s.work.path(socketName)) }

// stop performs an immediate shutdown, which waits neither for clients nor for a restartpoint.
func (s *server) stop() {
	if s.conn != nil {
		_ = s.conn.Close(context.Background())
	}
	if s.process != nil {
		s.process.Signal(syscall.SIGQUIT)
		<-s.process.Exited()
	}
	s.process, s.conn = nil, nil
}

// shutDown performs a fast shutdown, which ends with a restartpoint.
func (s *server) shutDown(ctx context.Context) error {
	if s.process == nil {
		return errors.New("the temporary standby is not running")
	}
	defer s.stop()
	s.process.Signal(syscall.SIGINT)
	select {
	case <-s.process.Exited():
		return nil
	case <-ctx.Done():
		return fmt.Errorf("could not stop the temporary standby: %w", context.Cause(ctx))
	}
}

// wake makes the startup process look for WAL, and WAL senders send what was replayed. Otherwise they wait for timeouts.
func (s *server) wake() error {
	err := s.move(autoConf, autoConfAside)
	if err == nil {
		s.process.Signal(syscall.SIGHUP) // pause notices an exit
	}
	return err
}

// pause waits for d, and fails if the server exits.
func (s *server) pause(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-s.process.Exited():
	}
	log, _ := os.ReadFile(s.work.path("log"))
	return fmt.Errorf("the temporary standby exited unexpectedly:\n%s", bytes.TrimSpace(log[max(0, len(log)-2000):]))
}

func (s *server) conninfo(dir string) string {
	role := strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(s.roles[0])
	return fmt.Sprintf("host=%s port=5432 user='%s' dbname=template1 sslmode=disable", dir, role)
}

// connect waits for hot standby, and tries each role.
func (s *server) connect(ctx context.Context) error {
	for {
		if err := s.pause(ctx, 10*time.Millisecond); err != nil {
			return err
		}
		if state := postmaster.PIDFileIn(s.work.path("data")).Read(); state.PID == s.process.PID() && state.Status == "ready" {
			break
		}
	}
	for ; ; s.roles = s.roles[1:] {
		config, err := pgconn.ParseConfig(s.conninfo(s.work.socketDir()+"/run") + " target_session_attrs=any")
		if err != nil {
			return err
		}
		config.RuntimeParams = map[string]string{"replication": "true", "application_name": "everpage import"}
		if s.conn, err = pgconn.ConnectConfig(ctx, config); err == nil {
			return nil
		} else if len(s.roles) == 1 {
			return s.explain(ctx, err)
		}
	}
}

// explain prefers the server's log to the error of a connection.
func (s *server) explain(ctx context.Context, err error) error {
	if exit := s.pause(ctx, 5*time.Second); exit != nil {
		return exit
	}
	return fmt.Errorf("could not query the temporary standby: %w", err)
}

// replayed returns the end of the last replayed record. Canceling the query would close the connection, which an
// interrupted replay still needs.
func (s *server) replayed(ctx context.Context) (pg.LSN, error) {
	query, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	results, err := s.conn.Exec(query, "IDENTIFY_SYSTEM").ReadAll()
	if err != nil {
		return 0, s.explain(ctx, err)
	}
	return pg.ParseLSN(string(results[0].Rows[0][2]))
}

// await calls done with the end of the last replayed record until it returns true or fails.
func (s *server) await(ctx context.Context, done func(replayed pg.LSN) (bool, error)) error {
	for delay := 2 * time.Millisecond; ; delay = min(2*delay, 50*time.Millisecond) {
		replayed, err := s.replayed(ctx)
		if err != nil {
			return err
		}
		if ok, err := done(replayed); ok || err != nil {
			return err
		}
		if err := s.work.checkSpace(0); err != nil {
			return err
		}
		if err := s.pause(ctx, delay); err != nil {
			return err
		}
	}
}
