package branchserver

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
)

// This file decides which servers may stop. One that has state which is not in its WAL stays awake.

// probeWait bounds each question to a server.
const probeWait = 2 * time.Second

// sleepIfIdle stops a server that has had no session for long enough.
func (h *Host) sleepIfIdle(s *server) {
	h.mu.Lock()
	due := s.users == 0 && time.Since(s.used) >= h.Idle
	h.mu.Unlock()
	if !due || h.stopIfUnused(s.life, s, errSleep) {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	s.used = time.Now() // it is asked again after another period
}

// evict stops a server to make room, and reports whether there was one. It prefers those without sessions. Others must
// have been idle for at least Idle.
func (h *Host) evict(ctx context.Context) bool {
	lastUse := map[*server]time.Time{}
	idle := map[*server]time.Duration{}
	h.mu.Lock()
	for _, s := range h.servers {
		if s.users == 0 {
			lastUse[s] = s.used
		} else if d := s.idleFor(); d >= h.Idle && isClosed(s.ready) {
			idle[s] = d
		}
	}
	h.mu.Unlock()
	for _, s := range slices.SortedFunc(maps.Keys(lastUse), func(a, b *server) int { return lastUse[a].Compare(lastUse[b]) }) {
		if h.stopIfUnused(ctx, s, errSleep) {
			return true
		}
	}
	for _, s := range slices.SortedFunc(maps.Keys(idle), func(a, b *server) int { return cmp.Compare(idle[b], idle[a]) }) {
		if s.mayBeInTransaction(ctx) || s.mayHaveUnloggedState(ctx) {
			continue
		}
		h.mu.Lock()
		if s.idleFor() >= idle[s] {
			s.stop(errEvicted)
		}
		h.mu.Unlock()
		if s.life.Err() != nil {
			return true
		}
	}
	return false
}

// stopIfUnused stops a server that has no session and nothing to lose, and reports whether it has stopped.
func (h *Host) stopIfUnused(ctx context.Context, s *server, why error) bool {
	h.mu.Lock()
	used := s.used
	h.mu.Unlock()
	if isClosed(s.ready) && s.mayHaveUnloggedState(ctx) {
		return false
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if s.users == 0 && s.used.Equal(used) { // no session has come and gone meanwhile
		s.stop(why)
	}
	return s.life.Err() != nil
}

// mayBeInTransaction returns false if no client is running a statement or has a transaction open. It reads the locks,
// because pg_stat_activity.state depends on track_activities.
func (s *server) mayBeInTransaction(ctx context.Context) bool {
	rows, err := s.probe(ctx, s.connect, `SELECT FROM pg_lock_status() JOIN pg_stat_get_activity(NULL) USING (pid)
		WHERE locktype = 'virtualxid' AND backend_type = 'client backend' AND pid <> pg_backend_pid()`)
	return err != nil || len(rows) > 0
}

// readAlteredSettings returns the settings in the file that ALTER SYSTEM writes.
const readAlteredSettings = `SELECT ARRAY(SELECT DISTINCT (lower(name), setting)::text FROM pg_file_settings
	WHERE sourcefile LIKE '%/postgresql.auto.conf' ORDER BY 1)`

// mayHaveUnloggedState returns false if no unlogged table has a page, no unlogged sequence was used, and ALTER SYSTEM has
// changed nothing.
func (s *server) mayHaveUnloggedState(ctx context.Context) bool {
	settings, err := s.probe(ctx, s.connect, readAlteredSettings)
	if err != nil || settings[0][0] != s.alteredSettings {
		return true
	}
	databases, err := s.probe(ctx, s.connect, "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2")
	if err != nil {
		return true
	}
	for _, database := range databases {
		connect := func(ctx context.Context) (*pgconn.PgConn, error) { return s.connectTo(ctx, database[0]) }
		tables, err := s.probe(ctx, connect, `SELECT FROM pg_class
			WHERE CASE WHEN relpersistence = 'u' AND relkind = 'r' THEN pg_relation_size(oid) > 0
				WHEN relpersistence = 'u' AND relkind = 'S' THEN pg_sequence_last_value(oid) IS NOT NULL END LIMIT 1`)
		if err != nil || len(tables) > 0 {
			return true
		}
	}
	return false
}

// probe runs a query in a session of its own.
func (s *server) probe(ctx context.Context, connect func(context.Context) (*pgconn.PgConn, error), sql string) ([][]string, error) {
	s.probing.Lock() // concurrent probes would count as each other's transactions
	defer s.probing.Unlock()
	ctx, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	conn, err := connect(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	return session.Query(ctx, conn, sql)
}
