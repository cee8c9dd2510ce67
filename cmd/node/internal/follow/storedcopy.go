package follow

import (
	"context"
	"errors"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster/command"
	"everpage/wal/pg"
)

// storedCopy proves that the object store has pages, before a node discards their only other copy. The cluster's record of
// an upload does not prove it: the store may have lost or damaged the objects since, or may be another store.
type storedCopy struct {
	objects store.Store           // nil if the node has none
	intact  map[backup.Layer]bool // read before, and from then on only looked for
}

var errNotUploaded = errors.New("it was not uploaded that far")

func newStoredCopy(objects store.Store) *storedCopy {
	return &storedCopy{objects: objects, intact: map[backup.Layer]bool{}}
}

// checkShard fails unless a manifest, which may be "", reaches an LSN and its layers are intact.
func (c *storedCopy) checkShard(ctx context.Context, manifest string, upTo pg.LSN) error {
	if c.objects == nil || manifest == "" {
		return errNotUploaded
	}
	m, err := backup.ReadManifest(ctx, c.objects, manifest)
	if err != nil {
		return err
	}
	if m.Hi < upTo {
		return errNotUploaded
	}
	for _, l := range m.Layers {
		if err := c.checkLayer(ctx, l); err != nil {
			return err
		}
	}
	return nil
}

// checkBranch fails unless the layers of a named branch reach an LSN and are intact.
func (c *storedCopy) checkBranch(ctx context.Context, b *command.NamedBranch, upTo pg.LSN) error {
	if c.objects == nil || b.BackedUp() < upTo {
		return errNotUploaded
	}
	for _, l := range b.Backup {
		if err := c.checkLayer(ctx, backup.Layer{Object: l.Object, Length: l.Length, CRC: l.CRC}); err != nil {
			return err
		}
	}
	return nil
}

func (c *storedCopy) checkLayer(ctx context.Context, l backup.Layer) error {
	if c.intact[l] {
		return store.CheckObject(ctx, c.objects, l.Object, l.Offset+l.Length, nil)
	}
	err := backup.CheckLayer(ctx, c.objects, l)
	c.intact[l] = err == nil
	return err
}
