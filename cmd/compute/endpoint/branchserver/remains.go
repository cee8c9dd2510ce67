package branchserver

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/session"
)

// This file passes what is not in a branch's WAL from a server that shuts down to the endpoint's next one: see clone.Remains.

// keepRemainsFor bounds their age, because an endpoint does not learn that a sleeping branch was removed.
const keepRemainsFor = 90 * 24 * time.Hour

// remainsRoot is among the clones, under a name that no clone can have.
func (h *Host) remainsRoot() string { return filepath.Join(string(h.Pool.Home), ".remains") }

func (s *server) remainsDir() string {
	return filepath.Join(s.host.remainsRoot(), fmt.Sprintf("%x", sha256.Sum256([]byte(s.lineageKey()))))
}

// leaveRemains shuts the server down while its WAL is still being sent. The shutdown checkpoint then follows every
// transaction that an unlogged page refers to.
func (s *server) leaveRemains() error {
	s.briefly(flushWarning, s.flush) // in case the shutdown fails
	if err := s.writer.ShutDown(context.Background()); err != nil {
		return err
	}
	committed, _, _ := s.quorum.watch()
	return s.writer.LeaveRemains(s.remainsDir(), committed)
}

// takeRemains applies their settings, and deletes them, since the server is about to make them outdated. r may be nil.
func (s *server) takeRemains(ctx context.Context, admin *pgconn.PgConn, r *clone.Remains) error {
	if r != nil {
		if err := s.writer.PutSettings(r); err != nil {
			return err
		}
		if err := session.Exec(ctx, admin, "SELECT pg_reload_conf()"); err != nil {
			return err
		}
	}
	return os.RemoveAll(s.remainsDir())
}

// expireRemains leaves what it cannot delete to the next call.
func (h *Host) expireRemains() {
	entries, _ := os.ReadDir(h.remainsRoot())
	for _, e := range entries {
		if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > keepRemainsFor {
			_ = os.RemoveAll(filepath.Join(h.remainsRoot(), e.Name()))
		}
	}
}
