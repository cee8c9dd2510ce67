package backup

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"everpage/backup/store"
)

// This file lets garbage collection work in a full store. A collection normally writes two objects first:
//
//   - A probe, whose date is the store's time. Without one, it uses a time that the store's clock has surely reached.
//   - A root, which outranks any that is still on its way to the store, perhaps from an earlier leader. Without one, it
//     spares all that such a late root could name.

// Clock is a lower bound of a store's time: the date of an object, and the time that has passed since that was seen.
// The zero value is ready for use.
type Clock struct {
	mu   sync.Mutex
	date time.Time
	seen time.Time // by the monotonic clock
}

// Clock returns a clock that is set by each upload.
func (u *Uploader) Clock() *Clock { return &u.clock }

// set records the date of an object that has just been written.
func (c *Clock) set(date time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.date = date
	c.seen = time.Now()
}

// now returns the bound, after raising it to the date of some object.
func (c *Clock) now(date time.Time) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.seen.IsZero() || date.After(c.date.Add(time.Since(c.seen))) {
		c.date = date
		c.seen = time.Now()
	}
	return c.date.Add(time.Since(c.seen))
}

// estimateTime returns a time that the store's clock has reached, without writing.
func (c *Collector) estimateTime(ctx context.Context) (time.Time, error) {
	var newest time.Time
	for _, dir := range []string{rootDir, layersDir, walDir} {
		err := listDeletable(ctx, c.Store, dir, func(i store.Info) error {
			newest = later(newest, i.Modified)
			return nil
		})
		if err != nil {
			return time.Time{}, err
		}
	}
	estimate := c.Clock.now(newest)
	if estimate.After(time.Now()) { // the object may date from a time when the store's clock was ahead
		return time.Now(), nil
	}
	return estimate, nil
}

// spareForLateRoots keeps Orphans from listing what a late root could name: whatever has been current at some moment since
// the newest root. Two kinds of orphans have not:
//
//   - What a retired root names. It was replaced before the newest root, and never returns.
//   - A layer of a lineage that no other manifest in the store names, as a failed upload leaves it. That does not apply to
//     the layers of named branches, which have no manifests.
//
// WAL needs no such care, because a later root needs no earlier WAL.
func (inv *Inventory) spareForLateRoots(ctx context.Context, s store.Store, lineages []uint32) error {
	replaced := map[string]bool{}
	if err := inv.readSuperseded(ctx, s, inv.retired, replaced, func(*Root) {}); err != nil {
		return err
	}
	possible := map[string]bool{}
	for name := range inv.Objects {
		ofLineage := func(lineage uint32) bool { return strings.HasPrefix(name, fmt.Sprintf("%s%d/", layersDir, lineage)) }
		switch {
		case replaced[name]:
		case strings.HasPrefix(name, manifestsDir):
			possible[name] = true
			text, err := store.ReadAll(ctx, s, name, 0, -1)
			if err != nil && !store.IsDamage(err) {
				return err
			}
			for _, m := range manifestsIn(text) {
				addObjects(possible, m.all())
			}
		case strings.HasPrefix(name, layersDir) && !slices.ContainsFunc(lineages, ofLineage):
			possible[name] = true
		}
	}
	for name := range possible {
		if !replaced[name] {
			inv.spared[name] = true
		}
	}
	return nil
}
