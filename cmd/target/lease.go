package target

import (
	"context"
	"fmt"
	"sync"
	"time"

	"everpage/cmd/rows/change/rowout"
	"everpage/pageapi"
	"everpage/wal/pg"
)

const (
	// leaseDuration is how long a lease outlives a command that was killed.
	leaseDuration = time.Minute
	// leaseAttempts bounds how often a span is resolved: the horizon can pass its default start before it is leased.
	leaseAttempts = 3
)

// WithSpan resolves a span, and calls read while garbage collection cannot reach it. Once it is certain that read saw
// the whole span, WithSpan calls report, if that is not nil. The span stays readable until report returns.
func (r *Resolver) WithSpan(ctx context.Context, s SpanSpec, read func(rowout.Span) error, report func() error) error {
	for attempt := 1; ; attempt++ {
		span, err := r.resolveSpan(ctx, s)
		if err != nil {
			return err
		}
		h, err := r.acquire(ctx, span)
		switch {
		case err == nil:
			return h.run(ctx, func() error { return read(span) }, report)
		case pageapi.CodeOf(err) != pageapi.OutOfWindow:
			return err
		case s.From != "" || attempt == leaseAttempts:
			return fmt.Errorf("%w; specify a later --from", err)
		}
	}
}

// WithRange is WithSpan for ends that are already resolved.
func (r *Resolver) WithRange(ctx context.Context, from pg.LSN, to pageapi.Position, read func() error) error {
	h, err := r.acquire(ctx, rowout.Span{Branch: to.Branch, From: from, To: to.LSN})
	if err != nil {
		return err
	}
	return h.run(ctx, read, nil)
}

// WithHistory is WithSpan for all retained history up to a position.
func (r *Resolver) WithHistory(ctx context.Context, to pageapi.Position, read func() error) error {
	for attempt := 1; ; attempt++ {
		short, cancel := context.WithTimeout(ctx, r.Timeout)
		from, err := oldestLSN(short, r.Client, to.Branch)
		cancel()
		if err != nil {
			return err
		}
		if from > to.LSN { // no history is retained before it, as for a kept point
			return read()
		}
		h, err := r.acquire(ctx, rowout.Span{Branch: to.Branch, From: from, To: to.LSN})
		if err == nil {
			return h.run(ctx, read, nil)
		}
		if pageapi.CodeOf(err) != pageapi.OutOfWindow || attempt == leaseAttempts {
			return err
		}
	}
}

// heldSpan has a lease on each lineage that a span passes through, because each has its own horizon. It has none if the
// cluster cannot grant them: reads must also work without a quorum.
type heldSpan struct {
	resolver *Resolver
	span     rowout.Span
	leases   []pageapi.Lease
	releases []func()
}

func (r *Resolver) acquire(ctx context.Context, span rowout.Span) (*heldSpan, error) {
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	ancestors, err := ancestryOf(ctx, r.Client, span.Branch)
	if err != nil {
		return nil, err
	}
	if oldest := pg.LSN(ancestors[0].OldestLsn); span.From < oldest {
		return nil, notKept(span.From, oldest)
	}
	h := &heldSpan{resolver: r, span: span}
	if r.NoLeases {
		return h, nil
	}
	for _, b := range ancestors {
		first := pageapi.Position{Branch: span.Branch, LSN: max(span.From, pg.LSN(b.ForkLsn)+1)}
		if first.LSN > span.To {
			continue
		}
		l, err := r.Client.Lease(ctx, pageapi.Lease{Pos: first, Holder: r.Holder}, leaseDuration)
		if err != nil {
			h.release()
			switch pageapi.CodeOf(err) {
			case pageapi.Unavailable:
				return h, nil
			case pageapi.OutOfWindow:
				return nil, fmt.Errorf("garbage collection is about to delete the history at %s: %w", span.From, err)
			}
			return nil, fmt.Errorf("could not protect the history from garbage collection: %w", err)
		}
		h.leases, h.releases = append(h.leases, l), append(h.releases, keepLease(ctx, r.Client, l))
		if first.LSN == span.From {
			break
		}
	}
	return h, nil
}

func (h *heldSpan) run(ctx context.Context, read, report func() error) error {
	defer h.release()
	if err := read(); err != nil {
		return err
	}
	if err := h.confirm(ctx); err != nil {
		return fmt.Errorf("garbage collection may have deleted history while it was read: %w; run the command again", err)
	}
	if report == nil {
		return nil
	}
	return report()
}

// confirm fails unless the leases have lasted until now or, without any, no deletion has been announced.
func (h *heldSpan) confirm(ctx context.Context) error {
	c := h.resolver.Client
	ctx, cancel := context.WithTimeout(ctx, 2*h.resolver.Timeout)
	defer cancel()
	if len(h.leases) == 0 {
		oldest, err := oldestLSN(ctx, c, h.span.Branch)
		if err == nil && h.span.From < oldest {
			err = notKept(h.span.From, oldest)
		}
		return err
	}
	for _, l := range h.leases {
		if _, err := c.Lease(ctx, l, leaseDuration); err != nil {
			return err
		}
	}
	return nil
}

func (h *heldSpan) release() {
	for _, release := range h.releases {
		release()
	}
	h.leases, h.releases = nil, nil
}

func notKept(from, oldest pg.LSN) error {
	return pageapi.Errorf(pageapi.OutOfWindow, "the history from %s to %s is no longer kept", from, oldest)
}

// Pin keeps the position of a restore readable until release is called.
func Pin(ctx context.Context, c *pageapi.Client, pos pageapi.Position) (release func(), err error) {
	l, err := c.Lease(ctx, pageapi.Lease{Pos: pos, Holder: "restore"}, leaseDuration)
	if pageapi.CodeOf(err) == pageapi.OutOfWindow { // a kept point has no history behind it
		l, err = c.Lease(ctx, pageapi.Lease{Pos: pos, Holder: "restore", Moment: true}, leaseDuration)
	}
	if err != nil {
		return nil, err
	}
	return keepLease(ctx, c, l), nil
}

// keepLease renews a lease until release is called.
func keepLease(ctx context.Context, c *pageapi.Client, l pageapi.Lease) (release func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var renewing sync.WaitGroup
	renewing.Go(func() {
		tick := time.NewTicker(leaseDuration / 6)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
			short, end := context.WithTimeout(ctx, leaseDuration/6)
			if renewed, err := c.Lease(short, l, leaseDuration); err == nil { // else the next one tries again
				l = renewed
			}
			end()
		}
	})
	return func() {
		cancel()
		renewing.Wait()
		short, end := context.WithTimeout(context.WithoutCancel(ctx), leaseDuration/12)
		defer end()
		_, _ = c.Lease(short, l, 0) // it ends by itself
	}
}
