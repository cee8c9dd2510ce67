// Package mountserver is the process that serves one mounted data directory: "everpage mount".
//
// The mount of an ordinary clone only reads pages, and its supervisor holds the lease. A registered mount, which is a
// mounted restore or has a disk limit, retains its own pages by reporting to the cluster. It passes through up to three
// stages, in this order:
//
//  1. Evicting, if it has a limit: it stays within that until its server is promoted.
//  2. Hydrating: it fetches all pages, provided that they fit.
//  3. Complete: it releases its pages in the cluster, and needs no node any more.
package mountserver

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
	"time"

	"everpage/cmd/clone"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/fusefs"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

// Options configures [Run].
type Options struct {
	fusefs.Options
	Origin  overlay.Origin
	Client  *pageapi.Client  // is bound to the overlay's source
	Hydrate <-chan os.Signal // receives when all pages are to be fetched
	Output  io.Writer        // gets the lines that the supervisor reads
}

// server is a mounted overlay.
type server struct {
	Options
	dir      *overlay.Dir
	nodes    *remote
	reporter *reporter // nil unless the mount is registered
}

// Run mounts an overlay and serves it until it is unmounted. The end of ctx unmounts it. The process must exit afterwards.
func Run(ctx context.Context, o Options) error {
	var pages datadir.BlockReader
	reader := o.Client.Reader(pageapi.Position{Branch: o.Origin.Branch, LSN: o.Origin.LSN})
	nodes := &remote{client: o.Client, origin: reader}
	switch {
	case o.Origin.HintBits:
		pages = datadir.NewHinter(reader)
	case o.Origin.Registration != nil:
		pages = nodes
	default:
		pages = reader
	}
	var limit *budget
	if o.Origin.Limit > 0 {
		limit = newBudget(o.Origin.Limit)
		o.Remote, o.Limiter = nodes, limit
	}
	if r := o.Origin.Registration; r != nil {
		o.Label = clone.MountLabel(r.ID, o.Mountpoint)
		o.DropHints = pageapi.MountRole(r.Role) == pageapi.MountStandby
	}
	if o.Restore {
		protectFromOOMKiller(o.Log)
	}
	fs, err := fusefs.Mount(ctx, pages, o.Options)
	if err != nil {
		return err
	}
	s := &server{Options: o, dir: fs.Dir(), nodes: nodes}
	if limit != nil {
		limit.watch(s.dir.Allocated)
	}
	if _, err := fmt.Fprintln(o.Output, "ready"); err != nil { // the supervisor would wait for ever
		return fmt.Errorf("could not report that the mount is ready: %w", err)
	}
	fs.Go(func(ctx context.Context) {
		if o.Origin.Registration != nil {
			s.runRegistered(ctx, limit)
			return
		}
		for {
			select {
			case <-ctx.Done():
				return
			case <-o.Hydrate:
				s.hydrate(ctx)
			}
		}
	})
	unmounted := make(chan error, 1)
	go func() { unmounted <- fs.Wait() }()
	select {
	case err := <-unmounted:
		return err
	case <-s.dir.Intact().Done(): // the process exits, and its successor starts from what is durable
		return context.Cause(s.dir.Intact())
	}
}

// protectFromOOMKiller exempts this process, whose memory is bounded and whose death takes the server down. That needs
// CAP_SYS_RESOURCE, or a service manager that has exempted the supervisor.
func protectFromOOMKiller(log *slog.Logger) {
	if err := os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0); err != nil {
		log.Info("the mount is not protected from the out-of-memory killer", "error", err)
	}
}

// runRegistered takes a registered mount through its stages.
func (s *server) runRegistered(ctx context.Context, limit *budget) {
	s.reporter = newReporter(s)
	reporting, stopReporting := context.WithCancel(ctx)
	var reports sync.WaitGroup
	reports.Go(func() { s.reporter.run(reporting) })
	if limit != nil {
		s.evictUntilPromoted(ctx, limit)
	}
	s.hydrate(ctx)
	stopReporting()
	reports.Wait()
	if ctx.Err() == nil {
		s.reporter.release(ctx)
	}
}

// controlPoll is how often pg_control is checked for a promotion.
const controlPoll = 500 * time.Millisecond

// evictUntilPromoted is the first stage. A primary never evicts: a recovery of the cluster can lose the newest WAL, and
// with it a recent base. A replica or the server of a branch can then be created again, but a primary cannot.
func (s *server) evictUntilPromoted(ctx context.Context, limit *budget) {
	defer limit.lift()
	if s.dir.Base().Final || s.role() == pageapi.MountPrimary {
		s.stopEvicting()
		return
	}
	evicting, stop := context.WithCancel(ctx)
	defer stop()
	var watching sync.WaitGroup
	watching.Go(func() {
		defer stop()
		for s.role() != pageapi.MountPrimary {
			select {
			case <-evicting.Done():
				return
			case <-s.Hydrate:
				return
			case <-time.After(controlPoll):
			}
		}
	})
	(&evictor{server: s, budget: limit}).run(evicting)
	watching.Wait()
	if ctx.Err() == nil {
		s.Log.Info("eviction has ended; fetching all pages")
		s.stopEvicting()
	}
}

func (s *server) stopEvicting() {
	if err := s.dir.StopEvicting(); err != nil { // hydration tries again
		s.Log.Error("could not record the end of eviction", "error", err)
	}
}

// role returns what the server is now. Standbys are promoted, and primaries become standbys.
func (s *server) role() pageapi.MountRole {
	first := pageapi.MountRole(s.Origin.Registration.Role)
	if first != pageapi.MountPrimary && first != pageapi.MountStandby {
		return first
	}
	control, err := s.dir.Control()
	switch {
	case err != nil:
		return first
	case control.State == pg.DBInArchiveRecovery, control.State == pg.DBShutdownedInRecovery:
		return pageapi.MountStandby
	case first == pageapi.MountStandby && !s.dir.Base().Final && (s.has("backup_label") || s.has("standby.signal")):
		return pageapi.MountStandby // a base backup has replaced its files, including the primary's pg_control
	}
	return pageapi.MountPrimary
}

func (s *server) has(name string) bool {
	_, err := s.dir.Lstat(name)
	return err == nil
}
