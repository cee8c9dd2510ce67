package objectstore

// This file keeps a node from changing, or relying on, a store that reconcile.Identity has not confirmed as the cluster's.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cmd/node/internal/reconcile"
)

// newIdentity is for the default source, which runs on every node.
func newIdentity(home *Objects) *reconcile.Identity {
	b := home.Backend
	return reconcile.NewIdentity(reconcile.IdentityOptions{
		Nodes:    reconcile.Nodes{Cluster: home.cluster, Peers: home.opt.Peers},
		Objects:  b.whole,
		Data:     b.opt.Data,
		Markable: func(ctx context.Context) error { return home.reconciler.Markable(ctx) },
		Changed:  b.nextChange,
		Adopted:  b.announceChange,
		Duties:   home.opt.Duties,
		Log:      home.opt.Log,
	})
}

// RefuseWrongStore returns an error if the node's store proves not to be the cluster's. It leaves other failures to the
// caller's own requests.
func (o *Objects) RefuseWrongStore(ctx context.Context) error {
	if o.ReadOnly() || o.Backend.Identity.IsConfirmed() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, openPatience)
	defer cancel()
	_ = o.Backend.Identity.Admit(ctx) // for a current finding
	return o.Backend.Identity.Wrong()
}

// ErrNotConfirmed means that what the node's store holds says nothing about the cluster's backup.
var ErrNotConfirmed = errors.New("this node cannot report on the cluster's backup")

// confirmPatience lets a node that has just started wait for an election, and then for a majority.
const confirmPatience = 20 * time.Second

// RequireConfirmed precedes every report on the contents of the store. It passes a store that is merely too full for a
// mark, and that of a read-only node, which belongs to no cluster that could confirm it.
func (o *Objects) RequireConfirmed(ctx context.Context) error {
	return o.awaitIdentity(ctx, (*reconcile.Identity).Admit)
}

// RequireMarked is like RequireConfirmed, but refuses a store that is too full for a mark, since that may be a copy.
func (o *Objects) RequireMarked(ctx context.Context) error {
	return o.awaitIdentity(ctx, (*reconcile.Identity).AdmitWrite)
}

func (o *Objects) awaitIdentity(ctx context.Context, admit func(*reconcile.Identity, context.Context) error) error {
	if o.ReadOnly() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, confirmPatience)
	defer cancel()
	err := admit(o.Backend.Identity, ctx)
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		err = cmp.Or(o.Backend.Identity.Check(ctx), err) // the last finding says more than the deadline
	}
	return fmt.Errorf("%w: %w", ErrNotConfirmed, err)
}

// identified is the whole store as the gates of all sources see it.
type identified struct {
	store.Store
	node *shared
}

// admit applies one of the Identity's checks to an object.
func (s identified) admit(ctx context.Context, name string, check func(*reconcile.Identity, context.Context) error) error {
	identity := s.node.Identity
	switch {
	case identity == nil, reconcile.IsMark(name):
		return nil
	case !backup.IsOwnerObject(name):
		return check(identity, ctx)
	case s.node.rebuilding.Load(): // an empty store takes a mark only after the claim
		return nil
	}
	return identity.Check(ctx) // the caller may hold the lock of backup.Owner, which a confirmation needs
}

// Put implements store.Store.
func (s identified) Put(ctx context.Context, name string, body store.Body) error {
	if err := s.admit(ctx, name, (*reconcile.Identity).AdmitWrite); err != nil {
		return err
	}
	return s.Store.Put(ctx, name, body)
}

// Delete implements store.Store.
func (s identified) Delete(ctx context.Context, name string) error {
	if err := s.admit(ctx, name, (*reconcile.Identity).Admit); err != nil {
		return err
	}
	return s.Store.Delete(ctx, name)
}

// Get implements store.Store. What a wrong store lacks is not lost.
func (s identified) Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	r, err := s.Store.Get(ctx, name, offset, length)
	if errors.Is(err, store.ErrNotExist) && s.node.Identity != nil && !backup.IsOwnerObject(name) {
		return nil, cmp.Or(s.node.Identity.Wrong(), err)
	}
	return r, err
}

// Confirmed returns Objects for those who release something because of a listing, as the archiver does with the primary's
// WAL. Without an object store, b and the result are nil.
func (b *Backend) Confirmed() store.Store {
	switch {
	case b == nil:
		return nil
	case b.opt.ReadOnly:
		return b.Objects
	}
	return confirmedListings{b.Objects, b.shared}
}

type confirmedListings struct {
	store.Store
	node *shared
}

// List implements store.Store.
func (s confirmedListings) List(ctx context.Context, prefix string, fn func(store.Info) error) error {
	if err := s.node.Identity.Admit(ctx); err != nil {
		return err
	}
	return s.Store.List(ctx, prefix, fn)
}
