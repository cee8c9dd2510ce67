package recovery

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster/command"
)

// This file finds out what the object store can recover, and from which layers.

// LayerCheck says which layers of pages a recovery reads before the node serves. It can replace only those.
type LayerCheck int

// The checks of layers.
const (
	CheckRecent LayerCheck = iota // the last small ones
	CheckNone
	CheckAll
)

// Attempt says how one recovery uses the object store.
type Attempt struct {
	Check LayerCheck

	// These are only for a temporary node.
	Earlier *backup.Root // replaces the newest root
	Damaged []string     // objects that an earlier attempt has found corrupt
}

// findReach sets n.contents and n.reach.
func (n *source) findReach(ctx context.Context, stored *backup.Root) (err error) {
	damaged := n.attempt.Damaged
	for {
		n.contents, err = backup.ReadContents(ctx, n.Objects, stored, damaged)
		if err != nil {
			return err
		}
		n.reach, err = n.contents.Reach()
		if err != nil {
			return err
		}
		corrupt, err := n.findCorrupt(ctx)
		if err != nil {
			return err
		}
		if len(corrupt) == 0 {
			return n.useLentLayers()
		}
		damaged = slices.Concat(damaged, corrupt)
	}
}

// layersAtOnce is how many layers are checked at a time.
const layersAtOnce = 16

// findCorrupt reads the layers that the recovery would use and has not read yet, and returns the damaged objects. Those of
// branches are always read.
func (n *source) findCorrupt(ctx context.Context) (corrupt []string, _ error) {
	var layers []backup.Layer
	for _, b := range n.reach.Root.Named {
		layers = append(layers, b.Layers...)
	}
	for _, b := range n.reach.Root.Branches {
		for _, have := range b.Manifests {
			if m := n.contents.Manifests[have.Ref]; m != nil && n.attempt.Check == CheckAll {
				layers = append(layers, m.Layers...)
			}
		}
	}
	if n.checked == nil {
		n.checked = map[backup.Layer]error{}
	}
	layers = slices.DeleteFunc(layers, func(l backup.Layer) bool {
		_, done := n.checked[l]
		return done
	})
	var recording sync.Mutex
	checks, ctx := errgroup.WithContext(ctx)
	checks.SetLimit(layersAtOnce)
	for _, l := range layers {
		checks.Go(func() error {
			err := backup.CheckLayer(ctx, n.Objects, l)
			if err != nil && !store.IsDamage(err) {
				return err
			}
			recording.Lock()
			defer recording.Unlock()
			n.checked[l] = err
			if err != nil {
				corrupt = append(corrupt, l.Object)
			}
			return nil
		})
	}
	err := checks.Wait()
	slices.Sort(corrupt)
	return slices.Compact(corrupt), err
}

// useLentLayers reports the layers that earlier roots lend, and puts those of branches into their records.
func (n *source) useLentLayers() (err error) {
	for branch, r := range n.reach.Lineages {
		if r.Lender != nil && r.Damage != nil {
			n.Log.Warn("the backup has a missing or corrupt object; recovering from earlier layers", "branch", branch, "error", r.Damage)
		}
	}
	named := n.reach.Root.Named
	for i, b := range named {
		if n.reach.Lineages[b.Branch].Lender == nil {
			continue
		}
		named[i].Record, err = recordWithLayers(b)
		if err != nil {
			return fmt.Errorf("lineage %d in the object store: %w", b.Branch, err)
		}
	}
	return nil
}

// recordWithLayers returns the record of a branch, with the root's list of layers in place of its own.
func recordWithLayers(b backup.NamedRoot) (json.RawMessage, error) {
	var record command.NamedBranch
	if err := json.Unmarshal(b.Record, &record); err != nil {
		return nil, err
	}
	record.Backup = nil
	for _, l := range b.Layers {
		record.Backup = append(record.Backup, command.BranchLayer{Object: l.Object, Length: l.Length, CRC: l.CRC, Lo: l.Lo, Hi: l.Hi})
	}
	return json.Marshal(record)
}
