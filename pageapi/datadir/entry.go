package datadir

import (
	"context"
	"fmt"
	"io"
	"io/fs"

	"everpage/wal/pg"
)

// Entry is one file, directory or symbolic link of a tree. Its content is generated on demand. It may be read
// concurrently.
type Entry struct {
	Path string // below the data directory, with slashes
	Mode fs.FileMode
	Size int64
	Link string // a symbolic link's target

	content content
}

// content makes the bytes of a file: dst full, from an offset, both multiples of the page size but at the file's end, never beyond it.
type content interface {
	read(ctx context.Context, offset int64, dst []byte) error
}

// ReadAt reads into dst at offset. A short read occurs only at the end of the file, with io.EOF. Aligned reads of whole
// pages are fastest.
func (e *Entry) ReadAt(ctx context.Context, dst []byte, offset int64) (int, error) {
	if e.content == nil {
		return 0, fmt.Errorf("%s is not a regular file", e.Path)
	}
	if offset < 0 {
		return 0, fmt.Errorf("%s: negative offset %d", e.Path, offset)
	}
	var end error
	if offset >= e.Size {
		return 0, io.EOF
	}
	if int64(len(dst)) > e.Size-offset {
		dst, end = dst[:e.Size-offset], io.EOF
	}
	if len(dst) == 0 {
		return 0, nil
	}
	first := offset &^ (pg.BlockSize - 1)
	last := min((offset+int64(len(dst))+pg.BlockSize-1)&^(pg.BlockSize-1), e.Size)
	if first == offset && last == offset+int64(len(dst)) {
		if err := e.content.read(ctx, offset, dst); err != nil {
			return 0, fmt.Errorf("%s: %w", e.Path, err)
		}
		return len(dst), end
	}
	whole := make([]byte, last-first)
	if err := e.content.read(ctx, first, whole); err != nil {
		return 0, fmt.Errorf("%s: %w", e.Path, err)
	}
	return copy(dst, whole[offset-first:]), end
}

// static is content that is kept.
type static []byte

func (s static) read(_ context.Context, offset int64, dst []byte) error {
	copy(dst, s[offset:])
	return nil
}

// padded is kept content with zeros behind it.
type padded []byte

func (p padded) read(_ context.Context, offset int64, dst []byte) error {
	n := 0
	if offset < int64(len(p)) {
		n = copy(dst, p[offset:])
	}
	clear(dst[n:])
	return nil
}

// pageFile is the pages of one file of a relation fork or of an SLRU.
type pageFile struct {
	src       Source
	fork      pg.RelFork
	first     pg.BlockNumber // of the file
	known     pg.BlockNumber // blocks that the source has; what is behind is zero
	at        pg.LSN
	relation  bool // pages have a header
	checksums bool
	patches   []patch
}

// patch clears bits in one byte of a page.
type patch struct {
	block  pg.BlockNumber
	offset int
	keep   byte // the bits that stay
}

func (p *pageFile) read(ctx context.Context, offset int64, dst []byte) error {
	block := p.first + pg.BlockNumber(offset/pg.BlockSize)
	n := 0
	if end := p.first + p.known; block < end {
		n = min(len(dst), int(end-block)*pg.BlockSize)
		if err := p.src.ReadBlocks(ctx, p.fork, block, p.at, dst[:n]); err != nil {
			return err
		}
	}
	clear(dst[n:])
	if !p.relation {
		return nil
	}
	if err := finish(dst[:n], block, p.at, false); err != nil {
		return err
	}
	for i := 0; i < n; i += pg.BlockSize {
		page, b := pg.Page(dst[i:i+pg.BlockSize]), block+pg.BlockNumber(i/pg.BlockSize)
		if page.IsNew() {
			continue
		}
		for _, c := range p.patches {
			if c.block == b {
				page[c.offset] &= c.keep
			}
		}
		if p.checksums {
			page.SetChecksum(b)
		}
	}
	return nil
}

// finish checks that pages are not of a later LSN, and stamps their checksums where the cluster has them.
func finish(pages []byte, first pg.BlockNumber, at pg.LSN, checksums bool) error {
	for i := 0; i < len(pages); i += pg.BlockSize {
		page, b := pg.Page(pages[i:i+pg.BlockSize]), first+pg.BlockNumber(i/pg.BlockSize)
		if page.IsNew() {
			continue
		}
		if page.LSN() > at {
			return fmt.Errorf("block %d has LSN %s, which is later than the requested LSN %s", b, page.LSN(), at)
		}
		if checksums {
			page.SetChecksum(b)
		}
	}
	return nil
}

// BlockReader reads relation pages, as Source.ReadBlocks does.
type BlockReader interface {
	ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error
}

// ReadPages fills dst with consecutive pages of a relation fork in their on-disk form. Use it to read Tree.Forks.
func ReadPages(ctx context.Context, src BlockReader, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, checksums bool, dst []byte) error {
	if err := src.ReadBlocks(ctx, fork, first, at, dst); err != nil {
		return err
	}
	return finish(dst, first, at, checksums)
}
