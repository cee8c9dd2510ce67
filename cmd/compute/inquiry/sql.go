package inquiry

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"everpage/cmd/compute/sortorder"
	"everpage/cmd/internal/hba"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// ConfigurationRequest asks for a server's configuration.
type ConfigurationRequest struct {
	Known  map[string][]byte // the files as last seen, by path
	Unless pg.Timestamp      // a Configuration.Loaded for which the files are not wanted, or 0
}

// Configuration is a server's configuration, without passwords.
type Configuration struct {
	stream.ServerFiles        // has no files if Loaded is ConfigurationRequest.Unless
	SortOrder          string // an encoded sortorder.Trial
	// NoLogin says why the files were read from the directory. There is then neither a report nor a SortOrder.
	NoLogin string `json:",omitempty"`
}

// Position is where a server stands.
type Position struct {
	LSN     pg.LSN // that it has flushed or replayed
	Started time.Time
}

// Session is the Server on an SQL connection.
type Session struct {
	Conn     *stream.Conn
	Identity stream.ServerIdentity // that the server must have
	Trials   *Trials
}

// WALEnd implements Server.
func (s Session) WALEnd(ctx context.Context) (stream.WALEnd, error) {
	return stream.ReadWALEnd(ctx, s.Conn, s.Identity)
}

// Committed implements Server.
func (s Session) Committed(ctx context.Context, xids []uint64) ([]uint64, error) {
	return stream.Committed(ctx, s.Conn, xids)
}

// Configuration implements Server.
func (s Session) Configuration(ctx context.Context, req ConfigurationRequest) (c Configuration, err error) {
	if req.Unless != 0 {
		c.Loaded, err = stream.FilesLoaded(ctx, s.Conn)
		if err != nil || c.Loaded == req.Unless {
			return c, err
		}
	}
	c.ServerFiles, err = stream.ReadFiles(ctx, s.Conn, req.Known, hba.CheckLine)
	if err != nil {
		return c, err
	}
	c.SortOrder, err = s.Trials.Try(ctx, s.Conn, c.Loaded)
	if err != nil {
		return c, fmt.Errorf("could not try the sort order: %w", err)
	}
	return c, nil
}

// Position implements Server.
func (s Session) Position(ctx context.Context) (p Position, _ error) {
	rows, err := s.Conn.Query(ctx, "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END, "+
		"(extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint")
	if err != nil {
		return p, err
	}
	p.LSN, err = pg.ParseLSN(rows[0][0])
	if err != nil {
		return p, err
	}
	started, err := strconv.ParseInt(rows[0][1], 10, 64)
	p.Started = time.UnixMicro(started)
	return p, err
}

// Needs implements Server.
func (s Session) Needs(ctx context.Context) ([]stream.Need, error) {
	return stream.ManagedNeeds(ctx, s.Conn)
}

// Trials remembers the last trial of one server's sort order. It is not safe for concurrent use.
type Trials struct {
	loaded     pg.Timestamp
	candidates []sortorder.Candidate
	result     string
}

// Try returns the encoded trial of a server that has loaded its files at some time. It repeats the last one only if the server has
// restarted or reloaded, or uses other locales. A role that may not read the catalogs gets a trial without samples. The
// connection's client encoding must be SQL_ASCII.
func (t *Trials) Try(ctx context.Context, conn *stream.Conn, loaded pg.Timestamp) (string, error) {
	if _, err := conn.Query(ctx, "SET search_path = pg_catalog"); err != nil {
		return "", err
	}
	server := sortorder.Server{Major: conn.Major(), Query: conn.Query}
	candidates, err := server.Candidates(ctx)
	if err != nil && !sortorder.Refused(err) {
		return "", err
	}
	if loaded == t.loaded && slices.Equal(candidates, t.candidates) {
		return t.result, nil
	}
	if _, err := conn.Query(ctx, "SET jit = off"); err != nil {
		return "", err
	}
	trial, err := server.Try(ctx, candidates)
	if err != nil {
		return "", err
	}
	*t = Trials{loaded: loaded, candidates: candidates, result: trial.Encode()}
	return t.result, nil
}
