package overlay

import (
	"context"
	"slices"
	"time"

	"everpage/wal/pg"
)

// Linux can split the write of a page where the writer's memory is not mapped yet, which is common with the unaligned shared
// buffers of PostgreSQL 15 and earlier. If the first part fetched the page, it would wait for absent nodes, and the kernel
// would hold up all other writes and queries of the file. That part is therefore kept in memory until the rest arrives.

// pageHead is what was written to the start of a page that is still remote.
type pageHead struct {
	block pg.BlockNumber
	data  []byte
}

func (h *pageHead) start() int64 { return int64(h.block) * pg.BlockSize }
func (h *pageHead) end() int64   { return h.start() + int64(len(h.data)) }

// cover copies the head, which may be nil, to its place in dst, which is the file from offset on.
func (h *pageHead) cover(dst []byte, offset int64) {
	if h == nil || h.end() <= offset || h.start() >= offset+int64(len(dst)) {
		return
	}
	from := max(h.start(), offset)
	copy(dst[from-offset:], h.data[from-h.start():])
}

// writePart takes a write that begins or continues the head of a remote page, and reports whether it was one.
func (f *File) writePart(p []byte, offset int64) (taken bool, err error) {
	if len(p) == 0 || len(p) >= pg.BlockSize {
		return false, nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	head := pageHead{block: blockAt(offset)}
	if f.head != nil {
		head = *f.head
	}
	fits := offset == head.end() && len(head.data)+len(p) <= pg.BlockSize
	if !fits || !f.pages.isRemote(head.block) || head.start()+pg.BlockSize > f.pages.size {
		return false, nil
	}
	if err := f.make(); err != nil {
		return false, err
	}
	f.modify()
	head.data = slices.Concat(head.data, p)
	if len(head.data) < pg.BlockSize {
		f.head = &head
		f.dir.unsaved.add(f.seg)
		return true, nil
	}
	if _, err := f.local.WriteAt(head.data, head.start()); err != nil {
		return false, err
	}
	f.wrote(head.start(), pg.BlockSize)
	return true, nil
}

// dropObsoleteHead forgets the head once its page is local or truncated. f.mu is held.
func (f *File) dropObsoleteHead() {
	if f.head != nil && !f.pages.isRemote(f.head.block) {
		f.head = nil
	}
}

// completeHead fetches the page of a head whose rest has not been written.
func (f *File) completeHead(ctx context.Context) error {
	f.mu.RLock()
	head := f.head
	f.mu.RUnlock()
	if head == nil {
		return nil
	}
	return f.with(func() error { return f.fetch(ctx, head.block, 1) })
}

// headPatience bounds how long Flush and Close wait for the nodes.
const headPatience = 5 * time.Second

// tryCompleteHead is completeHead with a time limit.
func (f *File) tryCompleteHead() error {
	ctx, cancel := context.WithTimeout(f.dir.ctx, headPatience)
	defer cancel()
	return f.completeHead(ctx)
}
