package mountserver

import (
	"context"
	"fmt"
	"sync"
	"time"

	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// A Reader waits for as long as no node responds. Nodes that are starting or being recovered may also refuse a read that
// they will serve soon, and an I/O error shuts a standby down. So a refusal counts only once it has lasted.
const (
	refusalAttempts = 60
	refusalPause    = 500 * time.Millisecond
	// refusalReported is the least time for which a failed read is reported. The next successful read ends that.
	refusalReported = 10 * time.Minute
)

// remote reads the pages of a registered mount.
type remote struct {
	client *pageapi.Client
	origin *pageapi.Reader

	mu        sync.Mutex
	refusal   error
	refusedAt time.Time
}

func positionOf(base overlay.Base) pageapi.Position {
	return pageapi.Position{Branch: base.Branch, LSN: base.LSN}
}

// ReadPages implements overlay.Remote.
func (r *remote) ReadPages(ctx context.Context, at overlay.Base, fork pg.RelFork, blocks []pg.BlockNumber, dst []byte, accept func([]byte) bool) error {
	return r.withRetries(ctx, func() error {
		return r.client.Reader(positionOf(at)).ReadPages(ctx, fork, blocks, dst, accept)
	})
}

// ReadBlocks implements datadir.BlockReader.
func (r *remote) ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error {
	return r.withRetries(ctx, func() error { return r.origin.ReadBlocks(ctx, fork, first, at, dst) })
}

func (r *remote) withRetries(ctx context.Context, read func() error) error {
	for attempt := 1; ; attempt++ {
		err := read()
		if datadir.MetLoss(err) { // no refusal: the nodes have answered, and "doctor" and hydration report it
			return err
		}
		if err == nil || attempt == refusalAttempts {
			r.record(err)
			return err
		}
		if retry.Sleep(ctx, refusalPause) != nil {
			return err
		}
	}
}

func (r *remote) record(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		r.refusal = fmt.Errorf("could not read pages from the nodes: %w", err)
		r.refusedAt = time.Now()
	} else if time.Since(r.refusedAt) > refusalReported {
		r.refusal = nil
	}
}

// problem returns the error of a read that has failed after all retries, or nil.
func (r *remote) problem() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.refusal
}
