package chunk

import (
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"slices"

	"everpage/chunk/format"
	"everpage/chunk/memtable"

	"github.com/cockroachdb/pebble/v2/objstorage"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sync/errgroup"

	"everpage/redo"
	"everpage/wal/pg"
)

// This file writes a frozen memtable as sorted tables. The memtable is immutable, so no lock is held.

// A memtable of at least splitBytes becomes several tables, which up to maxWriters goroutines write concurrently.
//
// No such table crosses the boundary of one of the shardGroups. Pebble compacts at most 500 MB of level 0 at a time,
// and rewrites all that these tables overlap in the level below. Narrow tables let a compaction take the full depth of
// level 0, and leave groups alone that have not changed.
const (
	splitBytes  = 4 << 20
	maxWriters  = 4
	shardGroups = 8
)

// unsynced holds a memtable's tables between writing and ingestion. They do not overlap, and the last has the progress.
type unsynced struct {
	paths []string
	files []vfs.File
	err   error // set if writing failed
}

// close closes the files. Unless writing failed, it syncs them first.
func (u *unsynced) close() error {
	var g errgroup.Group
	for _, f := range u.files {
		g.Go(func() error {
			if u.err != nil {
				return f.Close()
			}
			return errors.Join(f.Sync(), f.Close())
		})
	}
	return errors.Join(u.err, g.Wait())
}

// writeTables writes a memtable. One goroutine at a time may do so.
//
// To choose a level, Pebble reads a block of each older table whose bounds enclose those of a new one. If that block is
// corrupt, no attempt succeeds, and the repair, which needs a flush, never begins. So after such a failure a memtable
// becomes a single table that begins with a tombstone for the lowest key: no table encloses that.
func (s *Store) writeTables(r *flushable) *unsynced {
	if s.readOnly != nil {
		return &unsynced{err: s.readOnly}
	}
	u := &unsynced{err: s.ballast.Room(2 * r.Size)}
	if u.err != nil {
		return u
	}
	o := s.memory.Sort(&r.Table)
	defer s.memory.Recycle(o)
	writers, ends := func() int { return 1 }, []int{len(o.Nodes)}
	unprobed := s.unprobed.Load()
	if r.Size >= splitBytes && !unprobed {
		writers = func() int {
			n := min(runtime.GOMAXPROCS(0), runtime.NumCPU())
			if s.waiting.Load() == 0 {
				n-- // leave a core for WAL decoding, which is the bottleneck until it waits for this flush
			}
			return min(max(n, 1), maxWriters)
		}
		ends = tableEnds(o, writers(), s.opt.Shards)
	}
	var g errgroup.Group
	from, running, done := 0, 0, make(chan struct{}, len(ends))
	for i, to := range ends {
		path := s.fs.PathJoin(s.opt.Dir, ingestDir, fmt.Sprintf("run-%d.sst", s.imports.Add(1)))
		f, err := s.fs.Create(path, vfs.WriteCategoryUnspecified)
		if err != nil {
			u.err = fmt.Errorf("create table: %w", err)
			break
		}
		u.paths, u.files = append(u.paths, path), append(u.files, f)
		lo := from
		for running++; running > writers(); running-- {
			<-done
		}
		g.Go(func() error {
			defer func() { done <- struct{}{} }()
			return s.writeTable(f, r, o, lo, to, i == len(ends)-1, unprobed)
		})
		from = to
	}
	u.err = errors.Join(u.err, g.Wait())
	return u
}

// tableEnds returns the object indexes at which tables end: after each nth of the bytes, each shard group and the last
// page.
func tableEnds(o *memtable.Sorted, n int, shards uint32) []int {
	group := func(i int) uint32 { return uint32(o.Nodes[i].Prefix.Shard()) * shardGroups / shards }
	ends := o.Split(n)
	for i := 1; i <= o.Pages; i++ {
		if i == o.Pages || group(i) != group(i-1) {
			ends = append(ends, i)
		}
	}
	slices.Sort(ends)
	return slices.Compact(ends)
}

func (s *Store) writeTable(f vfs.File, r *flushable, o *memtable.Sorted, from, to int, last, unprobed bool) (err error) {
	opt := writerOptions(s)
	if s.opt.DiskBytes == 0 && r.Size >= splitBytes && overOlder(o, from, to) {
		opt.Compression = block.NoCompression
		opt.BlockSize = min(opt.BlockSize, deltaBlockSize)
	}
	w := sstable.NewWriter(&tableFile{f: keptOpen{f}}, opt)
	t := tableWriter{s: s, mem: r, pairs: format.PairWriter{Set: w.Set}}
	if unprobed {
		err = w.Delete(new(format.Prefix).AppendKey(nil, 0))
	}
	if err == nil {
		err = t.objects(o, from, to)
	}
	if err == nil && last {
		err = t.progress()
	}
	if err == nil {
		err = t.pairs.Finish()
	}
	if cerr := w.Close(); err == nil && cerr != nil {
		err = cerr
	}
	if err != nil {
		return fmt.Errorf("write table: %w", err)
	}
	return nil
}

// deltaBlockSize is the block size of the tables that overOlder selects. A read loads a block from each that has its page, for a few
// small deltas.
const deltaBlockSize = 8 << 10

// overOlder reports whether most pages of a table continue older chains. Such a table overlaps others, so a compaction
// will soon rewrite and compress it. A table of new pages may never be rewritten.
func overOlder(o *memtable.Sorted, from, to int) bool {
	n := 0
	to = min(to, o.Pages)
	for i := from; i < to; i++ {
		if !isBase(o.Versions[o.Starts[i+1]-1].Value.Kind()) {
			n++
		}
	}
	return to > from && 2*n > to-from
}

func newTable(s *Store, out objstorage.Writable) *sstable.Writer {
	return sstable.NewWriter(out, writerOptions(s))
}

func writerOptions(s *Store) sstable.WriterOptions {
	opt := database(s).opt.MakeWriterOptions(0, database(s).TableFormat())
	opt.DisableValueBlocks = true // see pebbleOptions
	return opt
}

// keptOpen is a file that its owner syncs and closes.
type keptOpen struct{ vfs.File }

func (keptOpen) Sync() error  { return nil }
func (keptOpen) Close() error { return nil }

// tableFile buffers the writes to a table's file.
type tableFile struct {
	f   vfs.File
	buf []byte
}

var _ objstorage.Writable = (*tableFile)(nil)

const tableBuffer = 256 << 10

// Write implements objstorage.Writable.
func (w *tableFile) Write(p []byte) error {
	for len(p) > 0 {
		if w.buf == nil {
			w.buf = make([]byte, 0, tableBuffer)
		}
		n := min(len(p), tableBuffer-len(w.buf))
		w.buf = append(w.buf, p[:n]...)
		p = p[n:]
		if len(w.buf) == tableBuffer {
			if err := w.flush(); err != nil {
				return err
			}
		}
	}
	return nil
}

func (w *tableFile) flush() error {
	_, err := w.f.Write(w.buf)
	w.buf = w.buf[:0]
	return err
}

// Finish implements objstorage.Writable. It syncs and closes the file.
func (w *tableFile) Finish() error {
	err := w.flush()
	if err == nil {
		err = w.f.Sync()
	}
	return errors.Join(err, w.f.Close())
}

// Abort implements objstorage.Writable.
func (w *tableFile) Abort() { w.f.Close() }

// tableWriter writes objects of one memtable in key order.
type tableWriter struct {
	s     *Store
	mem   *flushable
	pairs format.PairWriter
	image []byte // sealed images that replace deltas
	swaps []swap
	buf   pg.Page
	delta redo.Delta // scratch
	made  int        // index of the current page's version that buf holds, or -1
}

// prefetchAhead is the prefetch distance, in versions.
const prefetchAhead = 16

// swap is an image that replaces version i.
type swap struct {
	i        int
	off, end int // of tableWriter.image
}

func (t *tableWriter) objects(o *memtable.Sorted, from, to int) error {
	for i := from; i < to; i++ {
		p, versions := &o.Nodes[i].Prefix, o.Of(i)
		t.swaps = t.swaps[:0]
		if i < o.Pages {
			if err := t.bound(p, versions); err != nil {
				return err
			}
		}
		k := len(t.swaps) - 1
		for j := range versions {
			if n := int(o.Starts[i]) + j + prefetchAhead; n < int(o.Starts[to]) {
				t.mem.Prefetch(o.Versions[n].Value)
			}
			v := t.mem.Value(versions[j].Value)
			if k >= 0 && t.swaps[k].i == j {
				v = t.image[t.swaps[k].off:t.swaps[k].end]
				k--
			}
			if err := t.pairs.Add(p, versions[j].LSN, v); err != nil {
				return err
			}
		}
	}
	return nil
}

func (t *tableWriter) progress() error {
	ps := t.mem.progress
	slices.SortFunc(ps, func(x, y branchProgress) int { return cmp.Compare(x.b.num, y.b.num) })
	for i := range ps {
		v, err := ps[i].encode()
		if err != nil {
			return err
		}
		p := format.ProgressPrefix(ps[i].b.num)
		if err := t.pairs.Add(&p, 0, v); err != nil {
			return err
		}
	}
	for i := range t.mem.cover {
		if err := t.pairs.Add(&t.mem.cover[i].p, 0, t.mem.cover[i].value); err != nil {
			return err
		}
	}
	return nil
}
