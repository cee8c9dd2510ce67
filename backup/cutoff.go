package backup

import (
	"context"
	"fmt"
	"strings"
	"time"

	"everpage/backup/internal/objectname"
	"everpage/backup/store"
)

// This file keeps uploads and garbage collection apart, whatever the store's clock does.
//
// The registry refuses a manifest whose objects predate the cutoff, and the cutoff never decreases. If the store's clock
// is set back, or was ahead during a collection, the cutoff lies in the future. It then serves as a counter:
//
//   - An upload dates its object no earlier than the cutoff that it knew when it began.
//   - A collection lists the objects first, and then raises the cutoff beyond both its old value and their dates.
//
// An object that a collection has listed is therefore refused afterwards, and one that is uploaded later is accepted.

// clockSkew is how far an object may be dated ahead of the store's clock before it counts as misdated.
const clockSkew = time.Minute

// cutoffRegistry is a Registry that knows the cutoff.
type cutoffRegistry interface {
	// Cutoff returns this node's view of the latest time that was passed to Collecting. It is zero if a node that does
	// not follow the rules above may still collect.
	Cutoff() time.Time
}

func cutoffOf(r Registry) time.Time {
	if r, ok := r.(cutoffRegistry); ok {
		return r.Cutoff()
	}
	return time.Time{}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// uploadPack uploads an object, and returns it with the date that the registry is to compare with its cutoff.
func (u *Uploader) uploadPack(ctx context.Context, p *pack, kind string, branch uint32, epoch uint64) (store.Info, error) {
	cutoff := cutoffOf(u.opt.Registry)
	object, err := p.upload(ctx, u.opt.Store, kind, branch, epoch)
	if err == nil {
		u.clock.set(object.Modified)
	}
	object.Modified = later(object.Modified, cutoff)
	return object, err
}

// fencingStore is the store as one collection sees it. A listing of layers or manifests returns only when the registry
// refuses those of its objects that appear to predate before.
type fencingStore struct {
	store.Store
	registry  Registry
	before    time.Time
	now       time.Time     // by the store's clock
	probed    time.Time     // the same moment by the monotonic clock
	upload    time.Duration // how long the oldest upload in progress has been running
	estimated bool          // now is only a lower bound, so no date is known to be in the future
}

// List shows the objects that are dated in the future with the zero time, because they would otherwise stay until that
// date.
func (s *fencingStore) List(ctx context.Context, prefix string, fn func(store.Info) error) error {
	cutoff := s.before
	err := s.Store.List(ctx, prefix, func(i store.Info) error {
		if s.inFuture(i.Modified) && objectname.Deletable(i.Name) {
			cutoff = later(cutoff, i.Modified.Truncate(time.Microsecond).Add(time.Microsecond))
			i.Modified = time.Time{}
		}
		return fn(i)
	})
	if err != nil {
		return err
	}
	if !strings.HasPrefix(prefix, layersDir) && !strings.HasPrefix(prefix, manifestsDir) {
		return nil
	}
	if err := s.registry.ReadBarrier(ctx); err != nil {
		return err
	}
	cutoff = later(cutoff, cutoffOf(s.registry).Add(time.Microsecond))
	// A cutoff in the future makes every upload in progress start over, so a long one might never finish.
	if s.inFuture(cutoff) && s.upload > publishEvery {
		return fmt.Errorf("the object store's clock was set back, so garbage collection waits for an upload that began %s ago",
			s.upload.Round(time.Second))
	}
	return s.registry.Collecting(ctx, cutoff)
}

func (s *fencingStore) inFuture(t time.Time) bool {
	return !s.estimated && t.After(s.now.Add(time.Since(s.probed)+clockSkew))
}
