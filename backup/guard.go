package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"

	"everpage/backup/store"
)

// ErrEmptyStore means that a store in use holds none of the cluster's objects.
var ErrEmptyStore = errors.New("it is empty, although this cluster has written its backup there: mount it, or correct --store; " +
	"if that backup is lost, restart all nodes and run: everpage backup now --rebuild")

// Guard is a store that refuses calls which would leave a hole in the backup. An unused store accepts writes once
// it has passed an examination. A store in use must show a claim or a root: an empty one is an unmounted directory or a
// wrong URL, and counts as unreachable.
type Guard struct {
	store.Store             // not a wrapper of another store
	Used        func() bool // whether the cluster has written its backup there

	WasEmpty atomic.Bool // set whenever the store was in use and empty
	Seen     atomic.Bool // set once it has shown a claim or a root

	trusted atomic.Bool

	mu       sync.Mutex
	landmark string // an object that was seen
}

// CheckPresent returns an error if the store is in use and appears empty. A directory is checked every time, because it
// can be unmounted; a bucket only until it was seen, and by Examine.
func (g *Guard) CheckPresent(ctx context.Context) error {
	if !g.Used() {
		return nil
	}
	g.mu.Lock()
	landmark := g.landmark
	g.mu.Unlock()
	if landmark != "" {
		if _, mounted := g.Store.(*store.File); !mounted {
			return nil
		}
		if _, err := g.Store.Stat(ctx, landmark); !errors.Is(err, store.ErrNotExist) {
			return err
		}
	}
	found, err := g.HasBackup(ctx)
	if err == nil && !found {
		g.WasEmpty.Store(true)
		err = &store.Error{Op: "open", Name: g.String(), Kind: store.ErrUnavailable, Err: ErrEmptyStore}
	}
	return err
}

// HasBackup reports whether any cluster has claimed the store or written a root there.
func (g *Guard) HasBackup(ctx context.Context) (bool, error) {
	landmark := ""
	for _, dir := range []string{claimPrefix, rootDir} {
		err := g.Store.List(ctx, dir, func(i store.Info) error {
			landmark = i.Name
			return nil
		})
		if err != nil {
			return false, err
		}
		if landmark != "" {
			g.Seen.Store(true)
			break
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.landmark = landmark
	return landmark != "", nil
}

// Examine returns what the store lacks. An error means that it is unreachable.
func (g *Guard) Examine(ctx context.Context) ([]store.Problem, error) {
	if g.Used() { // look again: a bucket may have been emptied since
		if _, err := g.HasBackup(ctx); err != nil {
			return nil, err
		}
	}
	if err := g.CheckPresent(ctx); err != nil {
		return nil, err
	}
	lacks, err := store.Examine(ctx, g.Store, probeDir)
	if err == nil {
		g.trusted.Store(len(lacks) == 0)
	}
	return lacks, err
}

// Review returns the problems of a store's settings, and whether its oldest layer has been moved to an archive class.
// It skips what it cannot read.
func (g *Guard) Review(ctx context.Context) (problems []store.Problem) {
	bucket, ok := g.Store.(*store.S3)
	if !ok {
		return nil
	}
	problems = bucket.ReviewBucket(ctx, []string{layersDir, manifestsDir, walDir, rootDir, ownerDir, sourcesDir})
	problems = append(problems, bucket.ReviewLocks(ctx)...)
	var oldest store.Info
	err := bucket.List(ctx, layersDir, func(i store.Info) error {
		// Lifecycle rules on AWS leave smaller objects where they are by default.
		better := i.Size >= ownBase && (oldest.Size < ownBase || i.Modified.Before(oldest.Modified))
		if oldest.Name == "" || better {
			oldest = i
		}
		return nil
	})
	if err == nil && oldest.Name != "" {
		_, err = store.ReadAll(ctx, bucket, oldest.Name, 0, 1)
	}
	if errors.Is(err, store.ErrArchived) {
		problems = append(problems, store.Problem{
			What: fmt.Sprintf("%s is in an archive storage class, so a recovery cannot read it", oldest.Name),
			Remedy: "restore the archived objects, copy them to a storage class with immediate access, " +
				"and exclude them from the bucket's lifecycle rules",
		})
	}
	return problems
}

// Unfit returns the error that refuses a store for what it lacks.
func Unfit(s store.Store, lacks []store.Problem) error {
	var texts []string
	for _, p := range lacks {
		texts = append(texts, p.String())
	}
	return &store.Error{Op: "open", Name: s.String(), Kind: store.ErrUnsupported, Err: errors.New(strings.Join(texts, "; "))}
}

// checkFit examines a store that was unreachable when the node started, before the first write.
func (g *Guard) checkFit(ctx context.Context) error {
	if g.trusted.Load() || g.Used() {
		return nil
	}
	if found, err := g.HasBackup(ctx); found || err != nil {
		g.trusted.Store(found) // whose it is, Owner finds out
		return err
	}
	lacks, err := g.Examine(ctx)
	if len(lacks) > 0 {
		return Unfit(g, lacks)
	}
	return err
}

// guarded checks the store before and after a call: a directory may be unmounted in between.
func (g *Guard) guarded(ctx context.Context, call func() error) error {
	if err := g.CheckPresent(ctx); err != nil {
		return err
	}
	err := call()
	if gone := g.CheckPresent(ctx); gone != nil {
		return gone
	}
	return err
}

// Put implements store.Store.
func (g *Guard) Put(ctx context.Context, name string, body store.Body) error {
	if err := g.checkFit(ctx); err != nil {
		return err
	}
	return g.guarded(ctx, func() error { return g.Store.Put(ctx, name, body) })
}

// Get implements store.Store. It checks that the store is present only if the object is missing.
func (g *Guard) Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	r, err := g.Store.Get(ctx, name, offset, length)
	if errors.Is(err, store.ErrNotExist) {
		if gone := g.CheckPresent(ctx); gone != nil {
			return nil, gone
		}
	}
	return r, err
}

// Stat implements store.Store.
func (g *Guard) Stat(ctx context.Context, name string) (i store.Info, err error) {
	err = g.guarded(ctx, func() (err error) {
		i, err = g.Store.Stat(ctx, name)
		return err
	})
	return i, err
}

// Delete implements store.Store.
func (g *Guard) Delete(ctx context.Context, name string) error {
	return g.guarded(ctx, func() error { return g.Store.Delete(ctx, name) })
}

// List implements store.Store.
func (g *Guard) List(ctx context.Context, prefix string, fn func(store.Info) error) error {
	return g.guarded(ctx, func() error { return g.Store.List(ctx, prefix, fn) })
}
