// Package mountserver is the process that serves one mounted data directory: "everpage mount".
//
// The mount of an ordinary clone only reads pages, and its supervisor holds the lease. A registered mount, which is a
// mounted restore or has a disk limit, retains its own pages by reporting to the cluster. It passes through up to three
// stages, in this order:
//
//  1. Evicting, if it has a limit: it stays within that until the limit is removed. A promotion removes it, unless the
//     mount was created to keep it.
//  2. Hydrating: it fetches all pages, provided that they fit.
//  3. Complete: it releases its pages in the cluster, and needs no node any more.
package mountserver

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/threads"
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

	// Certificate, if not nil, returns what Client shows on a new connection, which it has from CertificateFile.
	Certificate     func() *x509.Certificate
	CertificateFile string

	TuneThreads bool // see threads.TuneMount
}

// server is a mounted overlay.
type server struct {
	Options
	dir      *overlay.Dir
	nodes    *remote
	budget   *budget             // nil unless the mount was created with a limit
	reporter *reporter           // nil unless the mount is registered
	maps     *freeSpacePublisher // likewise
	files    *filesPublisher     // likewise
	observed observed
	replaced atomic.Bool // the nodes follow the successor of a take-over
	isNew    bool        // no server had run on it when it was mounted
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
		current, _ := overlay.ReadLimit(o.Overlay) // followLimit reports an error
		limit = newBudget(cmp.Or(current, o.Origin.Limit), o.Origin.Mode())
		o.Remote, o.Limiter = nodes, newLimiter(limit, o.Log)
	}
	if r := o.Origin.Registration; r != nil {
		o.Label = clone.MountLabel(r.ID, o.Mountpoint)
		o.DropHints = pageapi.MountRole(r.Role) == pageapi.MountStandby
	}
	if o.Restore {
		protectFromOOMKiller(o.Log)
	}
	var log *walDisk
	o.OpenDisposable = func(dir *overlay.Dir) (_ fusefs.WALDisk, _ fusefs.Keeper, err error) {
		log, err = openWALDisk(o, dir)
		if err != nil {
			return nil, nil, err
		}
		return log, log.keeper, nil
	}
	mounted, unmount := context.WithCancel(context.WithoutCancel(ctx))
	defer unmount()
	stopUnmounting := context.AfterFunc(ctx, unmount)
	fs, err := fusefs.Mount(mounted, pages, o.Options)
	if err != nil {
		return err
	}
	if log != nil {
		fs.Go(log.run)
	}
	if o.TuneThreads {
		threads.TuneMount()
	}
	s := &server{Options: o, dir: fs.Dir(), nodes: nodes, budget: limit}
	s.isNew = !s.has("postmaster.opts")
	if limit != nil {
		s.followServer(s.observe())
		limit.watch(s.dir)
	}
	if o.Origin.Registration != nil {
		s.register()
	}
	if o.Origin.Registration != nil && stopUnmounting() {
		defer context.AfterFunc(ctx, func() {
			s.deliverForSuccessor(mounted)
			unmount()
		})()
	}
	if err := s.dir.ForbidReplaced(); err != nil { // that permission lasts for one mount
		o.Log.Warn("could not withdraw the permission to run a replaced primary", "error", err)
	}
	if _, err := fmt.Fprintln(o.Output, "ready"); err != nil { // the supervisor would wait for ever
		return fmt.Errorf("could not report that the mount is ready: %w", err)
	}
	fs.Go(func(ctx context.Context) {
		if o.Origin.Registration != nil {
			s.runRegistered(ctx)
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

// register adds the parts of a registered mount.
func (s *server) register() {
	s.reporter = newReporter(s)
	s.maps = &freeSpacePublisher{server: s}
	s.files = &filesPublisher{server: s}
	s.replaced.Store(overlay.Replaced(s.Overlay))
}

// runRegistered takes a registered mount through its stages.
func (s *server) runRegistered(ctx context.Context) {
	reporting, stopReporting := context.WithCancel(ctx)
	var reports sync.WaitGroup
	reports.Go(func() { s.reporter.run(reporting) })
	reports.Go(func() { s.publishForSuccessor(reporting) })
	reports.Go(func() { s.followStanding(reporting) })
	if s.budget != nil {
		s.evictWhileLimited(ctx)
	}
	s.hydrate(ctx)
	stopReporting()
	reports.Wait()
	if ctx.Err() == nil {
		s.reporter.release(ctx)
	}
}

// controlPoll is how often pg_control and the limit are read.
const controlPoll = 250 * time.Millisecond

// evictWhileLimited is the first stage.
func (s *server) evictWhileLimited(ctx context.Context) {
	defer s.budget.lift()
	if !s.followLimit() || !s.mayEvict() {
		s.stopEvicting()
		return
	}
	evicting, stop := context.WithCancel(ctx)
	defer stop()
	var watching sync.WaitGroup
	watching.Go(func() {
		defer stop()
		s.watchWhileLimited(evicting)
	})
	(&evictor{server: s}).run(evicting)
	watching.Wait()
	if ctx.Err() == nil {
		s.Log.Info("eviction has ended; fetching all pages")
		s.stopEvicting()
	}
}

// watchWhileLimited follows changes of the server and of the limit, and returns when eviction must end.
func (s *server) watchWhileLimited(ctx context.Context) {
	var last serverState
	for s.followLimit() && s.mayEvict() {
		state := s.observe()
		state.checkpoint = last.checkpoint // the next regular report has it
		if state != last {
			last = state
			s.followServer(state)
			signal(s.reporter.urgent)
		}
		s.budget.cache.fit()
		select {
		case <-ctx.Done():
			return
		case <-s.Hydrate:
			return
		case <-time.After(controlPoll):
		}
	}
}

// followLimit applies the overlay's limit, and reports whether it still has one.
func (s *server) followLimit() bool {
	limit, err := s.dir.Limit()
	if err != nil {
		s.reporter.setProblem(fmt.Errorf("could not read its limit: %w", err))
		return true
	}
	if limit > 0 && s.budget.resize(limit) {
		s.Log.Info("the limit has changed", "limit", pg.PrettySize(limit))
		s.reporter.announce()
	}
	return limit > 0
}

// followServer adapts the budget to the server. A write of a primary's WAL is never delayed, so the mount need not see it.
func (s *server) followServer(state serverState) {
	isPrimary := state.role == pageapi.MountPrimary
	s.budget.segmentSize.Store(state.segmentSize)
	s.budget.primary.Store(isPrimary)
	s.dir.ShareWAL(isPrimary)
}

// mayEvict is false for a primary whose base may have moved beyond what the object store has.
func (s *server) mayEvict() bool {
	return s.Origin.Mode().EvictsAsPrimary() || s.role() != pageapi.MountPrimary
}

func (s *server) stopEvicting() {
	if err := s.dir.StopEvicting(); err != nil { // hydration tries again
		s.Log.Error("could not record the end of eviction", "error", err)
	}
	s.reporter.announce()
}
