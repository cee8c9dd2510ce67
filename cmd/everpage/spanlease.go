package main

import (
	"context"
	"fmt"
	"time"

	"everpage/cmd/internal/rowout"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// heldSpan is a span that garbage collection cannot reach. Each branch has its own horizon, so it has a lease on each
// branch that it passes through.
type heldSpan struct {
	rowout.Span
	client   *pageapi.Client
	leases   []pageapi.Lease
	releases []func()
}

// hold is resolve for a command that needs every page version of the span. The caller must release the result.
func (s *spanFlags) hold(ctx context.Context, g *globals, c *pageapi.Client, length time.Duration, holder string) (*heldSpan, error) {
	const attempts = 3 // the horizon can pass the default start before it is leased
	for attempt := 1; ; attempt++ {
		span, err := s.resolve(ctx, g, c, length)
		if err != nil {
			return nil, err
		}
		h := &heldSpan{Span: span, client: c}
		if err = h.acquire(ctx, g, holder); err == nil {
			return h, nil
		}
		h.release()
		if pageapi.CodeOf(err) != pageapi.OutOfWindow {
			return nil, fmt.Errorf("could not protect the history from garbage collection: %w", err)
		}
		if s.from != "" || attempt == attempts {
			return nil, fmt.Errorf("garbage collection is about to delete the history at %s: %w; specify a later --from", span.From, err)
		}
	}
}

func (h *heldSpan) acquire(ctx context.Context, g *globals, holder string) error {
	ctx, cancel := context.WithTimeout(ctx, 2*g.timeout)
	defer cancel()
	lineage, err := lineageOf(ctx, h.client, h.Branch)
	if err != nil {
		return err
	}
	for _, b := range lineage {
		first := max(h.From, pg.LSN(b.ForkLsn)+1) // of the span on this branch
		if first <= h.To {
			l, err := h.client.Lease(ctx, pageapi.Lease{Pos: pageapi.Position{Branch: h.Branch, LSN: first}, Holder: holder}, restoreLease)
			if err != nil {
				return err
			}
			h.leases, h.releases = append(h.leases, l), append(h.releases, keepLease(ctx, h.client, l))
		}
		if first == h.From {
			break
		}
	}
	return nil
}

// confirm fails unless the leases have lasted until now. Nodes list a page's versions without knowing which ones the
// reader expects, so nothing else would show that some were deleted meanwhile.
func (h *heldSpan) confirm(ctx context.Context, g *globals) error {
	ctx, cancel := context.WithTimeout(ctx, 2*g.timeout)
	defer cancel()
	for _, l := range h.leases {
		if _, err := h.client.Lease(ctx, l, restoreLease); err != nil {
			return fmt.Errorf("garbage collection may have deleted history while it was read: %w; run the command again", err)
		}
	}
	return nil
}

func (h *heldSpan) release() {
	for _, release := range h.releases {
		release()
	}
}
