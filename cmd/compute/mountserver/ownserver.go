package mountserver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/user"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"everpage/cmd/compute/inquiry"
	"everpage/cmd/compute/postmaster"
	"everpage/cmd/internal/hba"
	"everpage/cmd/internal/socket"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// This file answers the nodes' questions about the server of "everpage primary". The mount logs in on the server's socket, as
// its account. Commits and take-overs do not depend on that, and a question that they need has an answer without it.

// defaultFlushDelay is stream.WALEnd.FlushDelay with the default of wal_writer_delay.
const defaultFlushDelay = 600 * time.Millisecond

// ownServer implements inquiry.Server.
type ownServer struct {
	Options
	wal        *directoryWAL
	flushDelay atomic.Int64 // as last read, or 0

	trying retry.Mutex // guards trials
	trials inquiry.Trials
}

// withSession asks over a connection of its own, because an open one would block a smart shutdown and DROP DATABASE.
func withSession[T any](ctx context.Context, s *ownServer, ask func(inquiry.Session) (T, error)) (answer T, _ error) {
	conn, err := s.connect(ctx)
	if err != nil {
		return answer, err
	}
	defer conn.Close()
	identity := stream.ServerIdentity{SystemID: s.wal.system, Timeline: s.wal.history.Timeline}
	return ask(inquiry.Session{Conn: conn, Identity: identity, Trials: &s.trials})
}

// errLogin marks the failure to connect to a server that is running.
var errLogin = errors.New("could not log in")

// connect tries the role postgres, and then the one that is named like the account.
func (s *ownServer) connect(ctx context.Context) (*stream.Conn, error) {
	dir, port, err := s.awaitSocket(ctx)
	if err != nil {
		return nil, err
	}
	if dir == "" {
		return nil, fmt.Errorf("%w: the server has no Unix socket", errLogin)
	}
	roles := []string{"postgres"}
	if account, err := user.LookupId(strconv.Itoa(s.Owner)); err == nil && account.Username != roles[0] {
		roles = append(roles, account.Username)
	}
	via := stream.Connector{Network: socket.DialerAs(s.Owner)}
	var errs []error
	for _, role := range roles {
		conn, err := via.Connect(ctx, stream.LocalConninfo(dir, port, role), stream.SQL, "everpage mount")
		if err == nil {
			return conn, nil
		}
		errs = append(errs, err)
	}
	return nil, fmt.Errorf("%w: %w", errLogin, errs[0])
}

// awaitSocket waits while the server is starting.
func (s *ownServer) awaitSocket(ctx context.Context) (dir, port string, _ error) {
	for {
		state := postmaster.PIDFileIn(s.Overlay).Read()
		if state.PID == 0 {
			return "", "", errors.New("the server is not running")
		}
		if state.Status != "" && state.Status != "starting" {
			return state.SocketDir, state.Port, nil
		}
		if err := retry.Sleep(ctx, serverPoll); err != nil {
			return "", "", fmt.Errorf("the server is still starting: %w", err)
		}
	}
}

// WALEnd implements inquiry.Server. Each flush that has returned is among the complete records, so only asynchronous commits need
// SQL. Without it, the node waits until the WAL writer must have flushed those.
func (s *ownServer) WALEnd(ctx context.Context) (stream.WALEnd, error) {
	end, err := withSession(ctx, s, func(session inquiry.Session) (stream.WALEnd, error) { return session.WALEnd(ctx) })
	switch {
	case errors.Is(err, errLogin):
		end = stream.WALEnd{Timeline: s.wal.history.Timeline, FlushDelay: max(defaultFlushDelay, time.Duration(s.flushDelay.Load()))}
	case err != nil:
		return end, err
	}
	s.flushDelay.Store(int64(end.FlushDelay))
	isAllFlushed := end.Inserted != 0 && end.Inserted == end.Flushed
	end.Flushed = s.wal.End()
	if isAllFlushed || (end.Inserted != 0 && end.Inserted < end.Flushed) {
		end.Inserted = end.Flushed
	}
	return end, nil
}

// Committed implements inquiry.Server.
func (s *ownServer) Committed(ctx context.Context, xids []uint64) ([]uint64, error) {
	return withSession(ctx, s, func(session inquiry.Session) ([]uint64, error) { return session.Committed(ctx, xids) })
}

// Position implements inquiry.Server.
func (s *ownServer) Position(ctx context.Context) (inquiry.Position, error) {
	return withSession(ctx, s, func(session inquiry.Session) (inquiry.Position, error) { return session.Position(ctx) })
}

// Needs implements inquiry.Server.
func (s *ownServer) Needs(ctx context.Context) ([]stream.Need, error) {
	return withSession(ctx, s, func(session inquiry.Session) ([]stream.Need, error) { return session.Needs(ctx) })
}

// Configuration implements inquiry.Server.
func (s *ownServer) Configuration(ctx context.Context, req inquiry.ConfigurationRequest) (inquiry.Configuration, error) {
	if err := s.trying.LockContext(ctx); err != nil {
		return inquiry.Configuration{}, err
	}
	defer s.trying.Unlock()
	c, err := withSession(ctx, s, func(session inquiry.Session) (inquiry.Configuration, error) { return session.Configuration(ctx, req) })
	if !errors.Is(err, errLogin) {
		return c, err
	}
	c.NoLogin = err.Error()
	c.ServerFiles, err = s.readFiles(req.Known)
	return c, err
}

// readFiles reads the configuration from the directory: the files that are known, and those that every server has.
func (s *ownServer) readFiles(known map[string][]byte) (stream.ServerFiles, error) {
	root, err := os.OpenRoot(s.Overlay)
	if err != nil {
		return stream.ServerFiles{}, err
	}
	defer root.Close()
	read := stream.ServerFiles{Files: map[string][]byte{}}
	for _, name := range slices.Concat([]string{"postgresql.conf", "postgresql.auto.conf", "pg_hba.conf", "pg_ident.conf"}, slices.Collect(maps.Keys(known))) {
		kind, err := pg.Classify(name)
		if err != nil || kind.Kind != pg.FileConfig || path.Ext(name) != ".conf" || name == pg.ReportFile {
			continue
		}
		info, err := root.Stat(name)
		if errors.Is(err, fs.ErrNotExist) { // it may be elsewhere, so the known one stays
			continue
		}
		if err != nil {
			return read, err
		}
		content, err := root.ReadFile(name)
		if err != nil {
			return read, err
		}
		if name == "pg_hba.conf" && !s.isValidHBA(content) {
			read.RejectedHBA = true
			continue
		}
		read.Files[name] = stream.WithoutSecrets(append([]byte{}, content...))
		read.Loaded = max(read.Loaded, pg.TimestampOf(info.ModTime()))
	}
	return read, nil
}

// isValidHBA is false for a file with which a successor is certain not to start.
func (s *ownServer) isValidHBA(content []byte) bool {
	records := slices.DeleteFunc(pg.SplitHBA(string(content)), func(r pg.HBARecord) bool { return len(r.Fields) == 0 })
	return len(records) > 0 && !slices.ContainsFunc(records, func(r pg.HBARecord) bool {
		refersToFiles := strings.HasPrefix(r.Fields[0][0].Text, "include") || strings.Contains(r.Text, "@")
		return !refersToFiles && hba.CheckLine(pg.HBALine{Fields: r.Fields}, s.wal.major) != nil
	})
}
