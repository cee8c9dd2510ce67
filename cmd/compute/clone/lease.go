package clone

import (
	"cmp"
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi"
)

// Lease keeps the pages of a clone's LSN on the page server.
type Lease struct {
	ID      uint64        `json:"id"`
	For     time.Duration `json:"for"` // beyond each renewal
	Expires time.Time     `json:"expires"`
	Moment  bool          `json:"moment,omitempty"` // it keeps the LSN only, not the history since
}

// takeLease takes a new clone's lease, and records where its pages are and which history they have.
func (c *Clone) takeLease(ctx context.Context, client *pageapi.Client, home Home, d time.Duration) error {
	source := c.firstSource()
	var g errgroup.Group
	if c.Mounted || c.Partial {
		g.Go(func() (err error) {
			if source, err = source.confirm(ctx, client); err != nil {
				return err
			}
			return source.write(home.dir(c.Name))
		})
	}
	lease := c.policy().lease
	if lease == noLease {
		return g.Wait()
	}
	want := pageapi.Lease{Pos: pageapi.Position{Branch: c.Branch, LSN: c.LSN}, Holder: c.holder(), Moment: lease == leaseMoment}
	want.Kept = c.Kind() == KindOrdinary
	held, err := client.Lease(ctx, want, d)
	if pageapi.CodeOf(err) == pageapi.OutOfWindow && lease == leaseHistoryIfAny {
		want.Moment = true
		held, err = client.Lease(ctx, want, d)
	}
	c.Lease = Lease{ID: held.ID, For: d, Expires: held.Expires, Moment: held.Moment}
	return cmp.Or(err, g.Wait())
}

// keepLease renews the lease long before it ends. A clone whose pages are all here needs none.
func (k *keeper) keepLease(ctx context.Context) {
	if k.clone.Lease.ID != 0 && k.clone.complete(k.home) {
		k.dropLease(ctx)
		return
	}
	l := k.clone.Lease
	if now := time.Now(); l.ID == 0 || now.Before(k.renew) {
		if l.ID == 0 {
			k.renew = now.Add(longestPause)
		}
		return
	}
	k.source.awaitFirstPoll()
	if pages, _ := k.source.errs(); isLost(pages) { // a lease would keep the pages of another history
		k.renew = time.Now().Add(renewRetry)
		return
	}
	err := k.home.withPages(ctx, k.clone, func(ctx context.Context, client *pageapi.Client) error {
		want := pageapi.Lease{ID: l.ID, Pos: pageapi.Position{Branch: k.clone.Branch, LSN: k.clone.LSN}, Holder: k.clone.holder()}
		want.Moment = k.clone.policy().lease == leaseMoment
		want.Kept = k.clone.Kind() == KindOrdinary
		renewed, err := client.Lease(ctx, want, l.For)
		if pageapi.CodeOf(err) == pageapi.OutOfWindow { // it has ended: the pages may be there still
			want.ID = 0
			renewed, err = client.Lease(ctx, want, l.For)
		}
		if err != nil {
			return err
		}
		return k.change(func(c *Clone) {
			c.Lease.ID, c.Lease.Expires, c.Lease.Moment = renewed.ID, renewed.Expires, renewed.Moment
		})
	})
	k.source.renewed(err)
	if err != nil {
		wait := renewRetry
		if pages, _ := k.source.errs(); pages == nil { // nodes answer; after a recovery there is little time
			wait = leaseWait
		}
		k.renew = time.Now().Add(min(wait, max(l.For/7, time.Second)))
		k.log.Warn("could not renew the clone's lease", "ends", l.Expires, "error", err)
		return
	}
	k.renew = time.Now().Add(l.For / 7)
}

// dropLease ends the lease of a clone that has all pages. If no node answers, the keeper tries again until the lease has ended by itself.
func (k *keeper) dropLease(ctx context.Context) {
	if k.dropping && time.Now().Before(k.renew) {
		return
	}
	k.dropping, k.renew = true, time.Now().Add(renewRetry)
	if !k.endLease(ctx) && time.Now().Before(k.clone.Lease.Expires) {
		return
	}
	if err := k.change(func(c *Clone) { c.Lease = Lease{} }); err != nil {
		k.log.Error("could not write clone.json", "error", err)
	}
}

// endLease lets the page server remove what only this clone needed. If it does not answer the lease ends by itself.
func (k *keeper) endLease(ctx context.Context) (ended bool) {
	k.source.end()
	if err := k.home.releaseMount(ctx, k.clone); err != nil {
		k.log.Warn("the mount's pages are still retained", "error", err)
	}
	l := k.clone.Lease
	if l.ID == 0 {
		return true
	}
	err := k.home.withPages(ctx, k.clone, func(ctx context.Context, client *pageapi.Client) error {
		_, err := client.Lease(ctx, pageapi.Lease{ID: l.ID, Pos: pageapi.Position{Branch: k.clone.Branch, LSN: k.clone.LSN}}, 0)
		return err
	})
	if err != nil {
		k.log.Warn("could not release the clone's lease; it remains until it expires", "ends", l.Expires, "error", err)
	}
	return err == nil
}

const leaseWait = 5 * time.Second

func (h Home) withPages(ctx context.Context, c *Clone, fn func(context.Context, *pageapi.Client) error) error {
	source, err := c.firstSource().reload(h.dir(c.Name))
	if err != nil {
		return err
	}
	client, err := source.connect()
	if err != nil {
		return err
	}
	defer client.Close()
	source.bind(client) // which decides between two clusters at the clone's addresses
	ctx, cancel := context.WithTimeout(ctx, leaseWait)
	defer cancel()
	return fn(ctx, client)
}
