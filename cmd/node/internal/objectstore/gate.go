package objectstore

import (
	"context"
	"errors"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cmd/node/internal/reconcile"
)

// ErrReadOnly is the error of a write on a node that was started with --read-only.
var ErrReadOnly = errors.New("this node was started with --read-only")

// gate is a source's view of the object store. All of its writes and deletions pass here, and only while the source is
// reconciled. Claims, heartbeats and marks are exempt, because their writers check. Nothing passes for a second
// instance of a node.
type gate struct {
	store.Store
	readOnly   bool
	reconciler *reconcile.Reconciler // set before the source runs; nil during a recovery
	instance   *backup.Instance      // likewise; nil also on a read-only node
}

func (g *gate) admit(ctx context.Context, name string) error {
	switch {
	case g.readOnly:
		return ErrReadOnly
	case backup.IsOwnerObject(name), reconcile.IsMark(name):
		return nil
	case g.reconciler == nil:
		return errors.New("the object store cannot be changed during a recovery")
	}
	return g.reconciler.Admit(ctx)
}

// Put implements store.Store.
func (g *gate) Put(ctx context.Context, name string, body store.Body) error {
	if g.instance != nil {
		if err := g.instance.AdmitWrite(ctx); err != nil {
			return err
		}
	}
	if err := g.admit(ctx, name); err != nil {
		return err
	}
	return g.Store.Put(ctx, name, body)
}

// Delete implements store.Store.
func (g *gate) Delete(ctx context.Context, name string) error {
	if g.instance != nil {
		if err := g.instance.AdmitDelete(ctx); err != nil {
			return err
		}
	}
	if err := g.admit(ctx, name); err != nil {
		return err
	}
	return g.Store.Delete(ctx, name)
}
