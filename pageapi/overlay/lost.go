package overlay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"

	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file deals with remote pages that the nodes have lost (datadir.ErrPageLost). Such a page stays remote, so each read
// of it fails, until the server overwrites or truncates it, the nodes are repaired, or Zero gives it up.

// LostError is the result of a hydration that has fetched all pages but the lost ones.
type LostError struct {
	Lost  *datadir.Losses
	major pg.Major
}

func (e *LostError) Error() string {
	fork := e.Lost.Forks()[0]
	return fmt.Sprintf("damaged pages: %d, such as block %d of %s: %v",
		e.Lost.Pages(), e.Lost.Blocks(fork)[0], e.major.RelationPath(fork, 0), e.Lost.Cause(fork))
}

// errLeftRemote is the error for a file whose lost pages have been recorded, and whose other pages are local and durable.
var errLeftRemote = errors.New("the file has lost pages")

// fetchIntact is like fetch, but adds lost pages to a list and goes on. It reports whether there were none. Without a
// list they are errors.
func (f *File) fetchIntact(ctx context.Context, first, n pg.BlockNumber, lost *datadir.Losses) (all bool, err error) {
	if lost == nil {
		return true, f.fetch(ctx, first, n)
	}
	all = true
	fetch := func(first, n pg.BlockNumber) error { return f.fetch(ctx, first, n) }
	err = datadir.ReadAround(first, n, fetch, func(block pg.BlockNumber, cause error) {
		all = false
		lost.Add(f.seg.RelFork, f.seg.first()+block, cause)
	})
	return all, err
}

// Zero replaces lost pages by zeros, so that the next Hydrate can finish. A page that has become local is left alone.
func (d *Dir) Zero(lost *datadir.Losses) error {
	zeros := make([]byte, pg.BlockSize)
	for _, fork := range lost.Forks() {
		for _, block := range lost.Blocks(fork) {
			err := d.withFile(segment{fork, block / pg.SegmentBlocks}, func(f *File) error { return f.keep(block%pg.SegmentBlocks, zeros) })
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// Assess describes what Zero would cost, according to the catalogs as the overlay's server has left them. The server must
// have been shut down cleanly.
func (d *Dir) Assess(ctx context.Context, lost *datadir.Losses) (*datadir.Salvage, error) {
	c := &pgcatalog.Cluster{Major: d.origin.Major}
	seen := map[pgcatalog.Directory]bool{}
	for _, rel := range d.rels.list { // a database that was created or moved since has no remote pages
		dir := pgcatalog.Directory{Spc: rel.Spc, DB: rel.DB}
		if seen[dir] {
			continue
		}
		seen[dir] = true
		content := make([]byte, pg.BlockSize)
		n, err := d.readPath(c.Major.DatabaseDir(dir.Spc, dir.DB)+"/pg_filenode.map", content, 0)
		if ignoreMissing(err) != nil {
			return nil, err
		}
		if n == 0 { // it is not the database's default tablespace
			continue
		}
		c.RelMaps = append(c.RelMaps, pgcatalog.RelMap{Spc: dir.Spc, DB: dir.DB, Data: content[:n]})
		if dir.Spc != pg.GlobalTablespace {
			c.Databases = append(c.Databases, dir)
		}
	}
	return datadir.Assess(ctx, currentPages{d}, math.MaxUint64, c, lost)
}

// Control reads the server's pg_control. That fails if the server is just writing it.
func (d *Dir) Control() (pg.ControlFile, error) {
	content := make([]byte, pg.ControlFileSize)
	if _, err := d.readPath(datadir.ControlPath, content, 0); err != nil {
		return pg.ControlFile{}, err
	}
	return pg.ReadControl(content)
}

// readPath reads a part of a regular file. A short read is no error.
func (d *Dir) readPath(name string, dst []byte, offset int64) (int, error) {
	_, f, err := d.Lookup(name)
	if err != nil {
		return 0, err
	}
	if f == nil {
		return 0, fmt.Errorf("%s is not a regular file", name)
	}
	defer d.Release(f)
	n, err := f.ReadAt(dst, offset)
	if err == io.EOF {
		return n, nil
	}
	return n, err
}

// currentPages is a pgcatalog.Pages for the files of an overlay as they are now.
type currentPages struct{ dir *Dir }

func (p currentPages) ReadBlocks(_ context.Context, fork pg.RelFork, first pg.BlockNumber, _ pg.LSN, dst []byte) error {
	major := p.dir.origin.Major
	clear(dst)
	for i := range len(dst) / pg.BlockSize {
		block := first + pg.BlockNumber(i)
		var name string
		if slru, ok := (pg.PageKey{RelFork: fork}).SLRU(); ok {
			name = major.SLRUPath(slru, block/pg.SLRUPagesPerSegment)
			block %= pg.SLRUPagesPerSegment
		} else {
			name = major.RelationPath(fork, block/pg.SegmentBlocks)
			block %= pg.SegmentBlocks
		}
		if _, err := p.dir.readPath(name, pageAt(dst, i), int64(block)*pg.BlockSize); err != nil {
			return err
		}
	}
	return nil
}

func (p currentPages) Blocks(_ context.Context, fork pg.RelFork, _ pg.LSN) (pg.BlockNumber, error) {
	for s := (segment{fork, 0}); ; s.number++ {
		st, f, err := p.dir.Lookup(p.dir.rels.path(s))
		if f != nil {
			p.dir.Release(f)
		}
		if s.number > 0 {
			err = ignoreMissing(err)
		}
		if err != nil || blockAt(st.Size) < pg.SegmentBlocks {
			return s.first() + blockAt(st.Size), err
		}
	}
}
