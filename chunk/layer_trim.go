package chunk

import (
	"context"
	"errors"
	"fmt"

	"everpage/chunk/format"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file prepares the tables of an imported layer for ingestion.

// trimmer verifies one table of a layer, and copies the versions that the store lacks to a new table.
type trimmer struct {
	im       *Import
	l        Layer
	lo, hi   []byte // key bounds; nil for the whole table
	asIs     bool   // all versions are needed, so only verify the table
	whole    bool
	versions uint64
	kept     uint64
	chunk    placement.Chunk
	any      bool
	limit    pg.LSN
	chunks   []placement.Chunk // chunks that end in this table
}

func (t *trimmer) run(ctx context.Context, from, to string) (err error) {
	s := t.im.s
	r, err := openTable(ctx, s, from)
	if err != nil {
		return err
	}
	in := tableReader{r}
	defer func() { err = errors.Join(err, in.Close()) }()
	if t.asIs {
		if t.asIs, err = ingestible(ctx, s, r); err != nil {
			return err
		}
	}
	if t.asIs {
		err = t.each(ctx, in, func([]byte, []byte) error { return nil })
		if err == nil && t.kept != t.versions {
			err = fmt.Errorf("%w: the local data changed during the import; import it again", ErrNotHere)
		}
	} else {
		var f vfs.File
		if f, err = s.fs.Create(to, vfs.WriteCategoryUnspecified); err != nil {
			return err
		}
		w := newTable(s, &tableFile{f: f})
		err = t.each(ctx, in, w.Set)
		if cerr := w.Close(); err == nil && cerr != nil {
			err = cerr
		}
	}
	if t.any && t.whole {
		t.chunks = append(t.chunks, t.chunk)
	}
	return err
}

// ingestible reports whether a table can be ingested unchanged: the database must support its format, and it must have
// no tombstones, range keys or merge operands, which could hide existing data.
func ingestible(ctx context.Context, s *Store, t *sstable.Reader) (bool, error) {
	f, err := t.TableFormat()
	if err != nil || f > database(s).TableFormat() {
		return false, err
	}
	p, err := t.ReadPropertiesBlock(ctx, nil)
	return err == nil && p.NumDeletions == 0 && p.NumRangeDeletions == 0 && p.NumRangeKeys() == 0 && p.NumMergeOperands == 0, err
}

// each verifies the versions of a table, and passes the pairs to keep to set.
func (t *trimmer) each(ctx context.Context, in table, set func(key, value []byte) error) error {
	pairs := format.PairWriter{Set: set}
	if err := in.each(t.lo, t.hi, nil, func(p *format.Prefix, lsn pg.LSN, sealed []byte) error {
		return errors.Join(t.version(&pairs, p, lsn, sealed), ctx.Err())
	}); err != nil {
		return err
	}
	return pairs.Finish()
}

func (t *trimmer) version(pairs *format.PairWriter, p *format.Prefix, lsn pg.LSN, sealed []byte) error {
	im := t.im
	t.versions++
	if *p != im.last {
		if p.Compare(&im.last) < 0 {
			return fmt.Errorf("%w: %s is out of order after %s", format.ErrShape, *p, im.last)
		}
		if err := t.object(p); err != nil {
			return err
		}
		im.last = *p
	}
	if lsn > t.l.Hi || t.l.Delta && lsn <= t.l.Lo {
		return fmt.Errorf("%w: a version of %s at %s is outside of the layer, %s to %s", format.ErrShape, *p, lsn, t.l.Lo, t.l.Hi)
	}
	if lsn > t.limit || im.l.Unsharded && lsn <= im.after {
		return nil
	}
	t.kept++
	return pairs.Add(p, lsn, sealed)
}

// object checks that an object belongs in the layer, and sets t.limit to the newest LSN to import.
func (t *trimmer) object(p *format.Prefix) error {
	im := t.im
	if p.Branch() != im.l.Branch || p.IsMetadata() != im.l.Metadata && !im.l.Unsharded || p.Class() >= format.ClassProgress {
		return fmt.Errorf("%w: %s does not belong in the layer", format.ErrShape, *p)
	}
	if im.l.Metadata {
		t.limit = ^pg.LSN(0)
		return nil
	}
	key := p.PageKey()
	chunk := placement.ChunkOf(key, im.s.opt.SegmentBlocks)
	if im.s.pagePrefix(im.l.Branch, key) != *p || placement.Shard(p.Shard()) != im.l.Shard || im.l.Chunk != nil && chunk != *im.l.Chunk {
		return fmt.Errorf("%w: %s does not belong in the layer", format.ErrShape, *p)
	}
	if t.any && chunk != t.chunk {
		t.chunks = append(t.chunks, t.chunk)
	}
	t.chunk, t.any = chunk, true
	have := im.b.cover.Load().chunk(chunk, im.l.Shard)
	if t.limit = have.From; !im.meets(have) {
		t.limit = 0
	}
	return nil
}

// openTable opens an sstable outside the database.
func openTable(ctx context.Context, s *Store, path string) (*sstable.Reader, error) {
	f, err := s.fs.Open(path)
	if err != nil {
		return nil, err
	}
	readable, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	r, err := sstable.NewReader(ctx, readable, database(s).opt.MakeReaderOptions())
	if err != nil {
		return nil, errors.Join(err, readable.Close())
	}
	return r, nil
}
