package clone

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/pageapi"
	"everpage/wal/pg"
)

// A writer is the clone that serves a branch. Its WAL is durable only in the cluster, so its own files are never
// synced and its server is never restarted. The supervisor removes it once the process that started it is gone.

// WriterStandby is the application_name under which WAL must be acknowledged before a commit of a writer returns.
const WriterStandby = "everpage"

// writerPoll is how often the supervisor checks that a writer or a command's clone is still wanted.
const writerPoll = 2 * time.Second

// Writer is a running writer.
type Writer struct {
	*Clone
	HasEmptyUnlogged bool // it has unlogged relations, which have started empty

	unloggedAtStart []pg.RelFileLocator
	pool            *Pool
	lock            *os.File
}

// WriterStart says from what a writer starts.
type WriterStart struct {
	At        pageapi.Position
	Timeline  pg.TimelineID         // either the one at the position or the next
	FreeSpace map[pg.RelFork][]byte // the contents of free space maps
	Remains   *Remains              // of the writer that was shut down at the position; may be nil
	Untrusted bool                  // as in Demand
}

// StartWriter starts a writer. Its WAL begins with the next segment.
func StartWriter(ctx context.Context, p *Pool, pages *pageapi.Client, from WriterStart) (_ *Writer, err error) {
	r := p.Like
	r.Kind = KindWriter
	r.Name = fmt.Sprintf("branch-%d-%s", from.At.Branch, strings.ToLower(rand.Text()[:8]))
	r.At, r.writes, r.Network, r.Supervisor = from.At, from.Timeline, false, p.Supervisor
	r.remains = from.Remains
	if from.Untrusted {
		r.Isolation = SandboxMandatory
	}
	w := &Writer{pool: p}
	if w.Clone, err = Create(ctx, pages, p.Home, r); err != nil {
		return nil, err
	}
	w.unloggedAtStart = w.unlogged // StartNew reloads the clone
	w.HasEmptyUnlogged = len(w.unlogged) > 0 && from.Remains == nil
	if w.lock, err = lockInUse(p.Home, r.Name); err == nil && w.Timeline != from.Timeline {
		err = fmt.Errorf("the server would be on timeline %d instead of %d", w.Timeline, from.Timeline)
	}
	if err == nil {
		err = w.addForks(from.FreeSpace)
	}
	if err == nil && from.Remains != nil {
		err = w.addUnlogged(from.Remains)
	}
	if err == nil {
		_, err = p.Supervisor.StartNew(ctx, w.Clone)
	}
	if err != nil {
		_ = w.Close(context.WithoutCancel(ctx)) // StartNew may have removed it; else the supervisor will
		return nil, err
	}
	return w, nil
}

// addForks writes forks that the cluster does not supply, before the server starts.
func (w *Writer) addForks(forks map[pg.RelFork][]byte) error {
	for fork, content := range forks {
		if err := w.addFile(w.Major.RelationPath(fork, 0), bytes.NewReader(content)); err != nil {
			return err
		}
	}
	return nil
}

// lockInUse keeps the supervisor from removing a writer or a command's clone, until the file is closed.
func lockInUse(h Home, name string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(h.dir(name), "writer.lock"), os.O_CREATE|os.O_RDONLY, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// abandoned reports whether the process that started the clone has let go of it.
func (k *keeper) abandoned() bool {
	f, err := lockInUse(k.home, k.name)
	if err == nil {
		f.Close()
	}
	return err == nil
}

// Close kills the server and deletes its files.
func (w *Writer) Close(ctx context.Context) error {
	defer w.lock.Close()
	return w.pool.Supervisor.Remove(ctx, w.Name)
}

// Config is how the superuser connects. Its commits do not wait for the cluster.
func (w *Writer) Config() (*pgconn.Config, error) { return w.pool.Home.config(w.Clone) }

// Socket is the path of the server's Unix socket.
func (w *Writer) Socket() string { return w.pool.Home.socket(w.Clone) }

// Log is the path of the file to which backends write a message before they send it to their client.
func (w *Writer) Log() string { return w.pool.Home.log(w.Name) }

// writer sets what a writer needs beyond a clone.
func (s *settings) writer() {
	s.values["synchronous_standby_names"], s.values["synchronous_commit"] = "ANY 1 ("+WriterStandby+")", "on"
	s.values["fsync"], s.values["restart_after_crash"] = "off", "off"
	s.values["wal_sender_timeout"], s.values["wal_keep_size"], s.values["wal_init_zero"] = "0", "256MB", "off"
	s.values["log_min_messages"], s.values["log_destination"], s.values["log_checkpoints"] = "warning", "stderr", "off"
}
