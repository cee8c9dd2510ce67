package mountserver

import (
	"context"
	"os"
	"time"

	"everpage/cluster/mountmode"
	"everpage/cmd/internal/shutdownfiles"
	"everpage/pageapi"
	"everpage/wal/retry"
)

// deliveryWait is how long a pending take-over is kept waiting for the shutdown files. It gives up after three seconds.
const deliveryWait = 2 * time.Second

// filesPublisher keeps the nodes' copy of a small primary's shutdown files current.
type filesPublisher struct {
	server *server

	mu        retry.Mutex // serializes attempts, and guards the following
	attempted shutdownfiles.Listing
	failed    bool
	repeatAt  time.Time // when the same listing is sent again
}

// publish sends the files if they have changed, or if that is due. insist repeats a failed attempt at once.
func (p *filesPublisher) publish(ctx context.Context, insist bool) error {
	s := p.server
	if s.dir.Mode() == mountmode.Disposable { // it has a keeper instead
		return nil
	}
	if err := p.mu.LockContext(ctx); err != nil {
		return err
	}
	defer p.mu.Unlock()
	dir, err := os.OpenRoot(s.Overlay) // the server's account must not lead a link out of it
	if err != nil {
		return err
	}
	defer dir.Close()
	listing, err := shutdownfiles.List(dir.FS(), s.observe().shutdown)
	if err != nil {
		return err
	}
	due := time.Now().After(p.repeatAt) || (insist && p.failed)
	if listing.Equal(p.attempted) && !due {
		return nil
	}
	p.attempted = listing
	p.failed = true
	p.repeatAt = time.Now().Add(freeSpaceRetry)
	packed, err := shutdownfiles.Pack(dir.FS(), listing)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, freeSpaceTimeout)
	defer cancel()
	if err := s.Client.PutShutdownFiles(ctx, s.Origin.Registration.ID, packed); err != nil {
		return err
	}
	p.failed = false
	p.repeatAt = time.Now().Add(freeSpaceRefresh)
	return nil
}

// deliver makes sure that the nodes have the files before the mount confirms a shutdown to a take-over. It waits for a
// postmaster that is still exiting. The take-over names what has not arrived.
func (p *filesPublisher) deliver(ctx context.Context) {
	s := p.server
	if !s.speaksForSmallPrimary() || s.observe().shutdown == 0 {
		return
	}
	signal(s.reporter.urgent) // a take-over is patient only with a mount that has reported its shutdown
	ctx, cancel := context.WithTimeout(ctx, deliveryWait)
	defer cancel()
	for s.has("postmaster.pid") && s.observe().shutdown != 0 {
		if retry.Sleep(ctx, serverPoll) != nil {
			return
		}
	}
	_ = p.publish(ctx, true) // publishForSuccessor logs failures
}

// speaksForSmallPrimary is false for a directory that is known to be a copy, or replaced.
func (s *server) speaksForSmallPrimary() bool {
	isSmall := s.Origin.Mode().EvictsAsPrimary() && s.role() == pageapi.MountPrimary
	return isSmall && !s.reporter.isRefused() && !s.replaced.Load()
}
