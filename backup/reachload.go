package backup

import (
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"everpage/backup/store"
)

// This file reads the Contents of a store. A request that fails is an error, and never counts as damage.

// contentsAttempts bounds how often ReadContents starts over while a cluster changes the store.
const contentsAttempts = 4

// ReadContents lists a source's objects, and reads the manifests of a root. It reads earlier roots only if that one has
// damage. damaged names the objects that are known to be corrupt.
//
// If root is nil, it reads the newest, and objects count as missing only if that is still the newest after the listing.
func ReadContents(ctx context.Context, s store.Store, root *Root, damaged []string) (c *Contents, err error) {
	if root == nil {
		c, err = readNewestContents(ctx, s)
	} else {
		c, err = readOwnContents(ctx, s, root)
	}
	if err != nil {
		return nil, err
	}
	c.Damaged = damaged
	return c, c.readLenders(ctx, s)
}

// readNewestContents looks again after any sign of a loss. The cluster may have replaced the root, or pieces of WAL,
// and collected them during the listing.
func readNewestContents(ctx context.Context, s store.Store) (c *Contents, _ error) {
	previous := ""
	for range contentsAttempts {
		root, err := ReadRoot(ctx, s)
		if err != nil {
			return nil, err
		}
		c, err = readOwnContents(ctx, s, root)
		if err != nil {
			return nil, err
		}
		reach, err := c.Reach()
		if err != nil {
			return nil, err
		}
		lacksLayer := slices.ContainsFunc(reach.Needs, func(n Need) bool { return n.Damage != nil })
		lacksWAL := slices.ContainsFunc(reach.Replays, func(r Replay) bool { return r.Gap() != nil })
		if (!lacksLayer && !lacksWAL) || root.name() == previous {
			break
		}
		previous = root.name()
	}
	return c, nil
}

// readOwnContents is ReadContents without earlier roots. All its requests run side by side.
func readOwnContents(ctx context.Context, s store.Store, root *Root) (*Contents, error) {
	c := &Contents{Roots: []*Root{root}, Objects: map[string]store.Info{}, Manifests: map[string]*Manifest{}}
	var listing sync.Mutex
	requests, ctx := errgroup.WithContext(ctx)
	for _, dir := range []string{layersDir, manifestsDir, walDir} {
		requests.Go(func() error {
			return s.List(ctx, dir, func(i store.Info) error {
				listing.Lock()
				defer listing.Unlock()
				c.Objects[i.Name] = i
				return nil
			})
		})
	}
	requests.Go(func() error { return c.readManifests(ctx, s, root) })
	return c, requests.Wait()
}

// readManifests adds the manifests of a root that were not read yet. A damaged one becomes nil.
func (c *Contents) readManifests(ctx context.Context, s store.Store, root *Root) error {
	byObject := map[string][]Ref{}
	for _, b := range root.Branches {
		for _, have := range b.Manifests {
			ref, err := ParseRef(have.Ref)
			if err != nil {
				return err
			}
			if _, known := c.Manifests[have.Ref]; !known {
				c.Manifests[have.Ref] = nil
				byObject[ref.Object] = append(byObject[ref.Object], ref)
			}
		}
	}
	var adding sync.Mutex
	requests, ctx := errgroup.WithContext(ctx)
	requests.SetLimit(salvageRequests)
	for _, object := range slices.Sorted(maps.Keys(byObject)) {
		requests.Go(func() error {
			found, err := readPackedManifests(ctx, s, object, byObject[object])
			adding.Lock()
			defer adding.Unlock()
			maps.Copy(c.Manifests, found)
			return err
		})
	}
	return requests.Wait()
}

// readPackedManifests returns the intact ones among some manifests of one object. If all are, it takes one request.
func readPackedManifests(ctx context.Context, s store.Store, object string, refs []Ref) (map[string]*Manifest, error) {
	text, err := store.ReadAll(ctx, s, object, 0, -1)
	if err != nil && !store.IsDamage(err) && !errors.Is(err, store.ErrTruncated) {
		return nil, err
	}
	found := map[string]*Manifest{}
	for _, ref := range refs {
		if end := ref.Offset + ref.Length; end <= int64(len(text)) {
			if intact := manifestsIn(text[ref.Offset:end]); len(intact) == 1 {
				found[ref.String()] = intact[0]
				continue
			}
		}
		m, err := checkManifest(ctx, s, ref)
		if errors.Is(err, store.ErrNotExist) {
			break
		}
		if err != nil && !store.IsDamage(err) {
			return nil, err
		}
		found[ref.String()] = m
	}
	return found, nil
}

// readLenders adds earlier roots, until each history and branch is intact in one of them.
func (c *Contents) readLenders(ctx context.Context, s store.Store) error {
	newest := c.Roots[0]
	wanting := slices.DeleteFunc(newest.families(), func(family []uint32) bool { return c.isIntact(newest, family) })
	if len(wanting) == 0 {
		return nil
	}
	for root, err := range EarlierRoots(ctx, s, newest) {
		if err != nil || root.writer() != newest.writer() {
			return err
		}
		if err := c.readManifests(ctx, s, root); err != nil {
			return err
		}
		root.Files = nil // they may be large
		c.Roots = append(c.Roots, root)
		wanting = slices.DeleteFunc(wanting, func(family []uint32) bool { return c.isIntact(root, family) })
		if len(wanting) == 0 {
			break
		}
	}
	return nil
}

// EarlierRoots yields the intact roots before one, newest first. It does not look past a recovery, after which the same
// lineage may have taken another course. A copy has no such limit, because its updates refuse another course.
func EarlierRoots(ctx context.Context, s store.Store, newest *Root) iter.Seq2[*Root, error] {
	return func(yield func(*Root, error) bool) {
		names, err := roots(ctx, s)
		if err != nil {
			yield(nil, err)
			return
		}
		names = slices.DeleteFunc(names, func(name string) bool { return name >= newest.name() })
		slices.Reverse(names)
		for batch := range slices.Chunk(names, salvageRequests) {
			intact, err := readIntactRoots(ctx, s, batch)
			if err != nil {
				yield(nil, err)
				return
			}
			for _, root := range intact {
				sameCourse := newest.IsCopy() || root.writer() == newest.writer()
				if !sameCourse || root.Format > rootFormat || !yield(root, nil) {
					return
				}
			}
		}
	}
}

func readIntactRoots(ctx context.Context, s store.Store, names []string) ([]*Root, error) {
	read := make([]*Root, len(names))
	requests, ctx := errgroup.WithContext(ctx)
	for i, name := range names {
		requests.Go(func() (err error) {
			read[i], err = checkRoot(ctx, s, name)
			if store.IsDamage(err) {
				return nil
			}
			return err
		})
	}
	if err := requests.Wait(); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(read, func(root *Root) bool { return root == nil }), nil
}
