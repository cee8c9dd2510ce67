package datadir

import (
	"context"
	"encoding/binary"
	"sync"

	"everpage/wal/pg"
)

// HintSource is what Hinter reads from. It waits for the page servers until the context ends.
type HintSource interface {
	BlockReader
	Cluster(ctx context.Context, at pg.LSN) (*Cluster, error)
}

// Hinter reads pages at one LSN and sets the hint bits of heap tuples, as the first query would (SetHintBits). WAL has no hint bits, so without
// this a server writes most pages that it has only read.
//
// A transaction gets a hint only if pg_xact says at the LSN that it committed or aborted. Running, prepared and sub-committed ones get none, nor do
// multixacts and locks. The same page always gets the same bits: the kernel may read its halves at different times.
type Hinter struct {
	src HintSource

	mu      sync.Mutex
	cluster *Cluster
	heaps   map[pg.RelFileLocator]bool
	clog    map[uint32][]byte // the segments of pg_xact that were needed, by number: 256 KiB for a million transactions
}

// NewHinter makes a Hinter. It may be used by many goroutines.
func NewHinter(src HintSource) *Hinter {
	return &Hinter{src: src, heaps: map[pg.RelFileLocator]bool{}, clog: map[uint32][]byte{}}
}

const (
	oidHeapMethod pg.Oid = 2 // HEAP_TABLE_AM_OID

	heapMoved = 0xC000 // HEAP_MOVED, by VACUUM FULL before 9.0

	xactsPerSegment = pg.XactsPerPage * pg.SLRUPagesPerSegment
)

// ReadBlocks implements BlockReader. pd_checksum is stale afterwards: ReadPages computes it.
func (h *Hinter) ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error {
	if err := h.src.ReadBlocks(ctx, fork, first, at, dst); err != nil || fork.Fork != pg.MainFork {
		return err
	}
	var number uint32
	var segment []byte
	status := func(xid pg.TransactionID) byte {
		if segment == nil && !h.isHeap(ctx, fork.RelFileLocator, at) {
			return xactRunning
		}
		if segment == nil || number != xid/xactsPerSegment {
			number = xid / xactsPerSegment
			segment = h.segment(ctx, number, at)
		}
		return xactStatus(segment, xid%xactsPerSegment)
	}
	for ; len(dst) > 0 && ctx.Err() == nil; dst = dst[pg.BlockSize:] {
		setHints(dst[:pg.BlockSize], status)
	}
	return context.Cause(ctx) // once it has ended, hints may be missing
}

// setHints sets the hint bits of a page that has the form of a heap's. It asks only for transactions that have no hint yet.
func setHints(page pg.Page, status func(pg.TransactionID) byte) {
	if page.IsNew() || !page.Valid() || page.Special() != pg.BlockSize {
		return
	}
	hint := func(xid pg.TransactionID, committed, aborted uint16) uint16 {
		if xid < pg.FirstNormalXID {
			return 0
		}
		return [4]uint16{xactCommitted: committed, xactAborted: aborted}[status(xid)]
	}
	le := binary.LittleEndian
	for i := range page.ItemCount() {
		id := page.Item(pg.OffsetNumber(i + 1))
		if id.Flags() != pg.LPNormal || id.Length() < heapHeaderSize || id.Offset()+id.Length() > pg.BlockSize {
			continue
		}
		tuple := page[id.Offset():]
		mask := le.Uint16(tuple[20:])
		if mask&(heapXminCommitted|heapXminInvalid|heapMoved) == 0 {
			mask |= hint(le.Uint32(tuple), heapXminCommitted, heapXminInvalid)
		}
		if mask&heapXminCommitted != 0 && mask&(heapXmaxCommitted|heapXmaxInvalid|heapXmaxIsMulti) == 0 && !lockedOnly(mask) {
			mask |= hint(le.Uint32(tuple[4:]), heapXmaxCommitted, heapXmaxInvalid)
		}
		le.PutUint16(tuple[20:], mask)
	}
}

// isHeap tells whether pg_class says that a file is a heap. Pages of an extension's access method may look like a heap's and be something else. Among
// the system catalogs only heaps have pages without special space.
func (h *Hinter) isHeap(ctx context.Context, file pg.RelFileLocator, at pg.LSN) bool {
	if file.Rel < firstNormal || file.Spc == pg.GlobalTablespace {
		return true
	}
	h.mu.Lock()
	heap, known := h.heaps[file]
	cluster := h.cluster
	h.mu.Unlock()
	if known || ctx.Err() != nil {
		return heap
	}
	var err error
	if cluster == nil {
		cluster, err = h.src.Cluster(ctx, at)
	}
	var k *catalog
	if err == nil {
		k, err = openCatalog(h.src, at, cluster, file.DB, nil)
	}
	if err == nil {
		row, ok, err := k.byFile(ctx, file)
		heap = err == nil && ok && row.method == oidHeapMethod // a damaged catalog costs the hints, and not the page
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, known := h.heaps[file]; !known && ctx.Err() == nil {
		h.cluster, h.heaps[file] = cluster, heap
	}
	return h.heaps[file]
}

// segment reads a segment of pg_xact. One that can't be read says of all transactions that they are running.
func (h *Hinter) segment(ctx context.Context, number uint32, at pg.LSN) []byte {
	h.mu.Lock()
	b := h.clog[number]
	h.mu.Unlock()
	if b != nil {
		return b
	}
	b = make([]byte, pg.SLRUPagesPerSegment*pg.BlockSize)
	key := pg.SLRUPage(pg.Xact, number*pg.SLRUPagesPerSegment)
	if h.src.ReadBlocks(ctx, key.RelFork, key.Block, at, b) != nil {
		clear(b)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if kept := h.clog[number]; kept != nil {
		return kept
	}
	if ctx.Err() == nil {
		h.clog[number] = b
	}
	return b
}
