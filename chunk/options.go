package chunk

import (
	"log/slog"
	"time"

	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/wal/pg"
)

// Options configures a Store. Dir and one of Redoer and RedoerOf are required. A zero field selects the default. All
// callbacks must be safe for concurrent use.
type Options struct {
	Dir    string
	FS     vfs.FS // default vfs.Default
	Redoer Redoer // applies deltas; ignored if RedoerOf is set
	// RedoerOf returns the Redoer of a lineage, for stores with several PostgreSQL major versions. It must not block.
	RedoerOf func(branch uint32) Redoer
	Logger   *slog.Logger
	Shared   *Shared // if set, the six sizes below apply jointly to all stores that share it

	CacheBytes     int64  // size of Pebble's block cache; default 56 MiB
	MemtableBytes  int64  // size of each of up to three memtables; default 32 MiB, at most 512 MiB
	PageCacheBytes int64  // size of the cache of reconstructed pages; default 48 MiB, negative for none
	DepthBytes     int64  // size of the cache of chain lengths; default 16 MiB
	ReserveBytes   int64  // space reserved for Pebble in case the disk fills up; default 32 MiB, negative for none
	DiskBytes      int64  // disk budget, used to limit the temporary space of compactions; default none
	SegmentBlocks  uint32 // blocks in a chunk; default pg.SegmentBlocks; fixed when the store is created
	Shards         uint32 // default placement.DefaultShards, at most MaxShards; fixed when the store is created
	// MaxChain is the number of deltas after which a flush materializes an image. The default is 400, whose redo takes
	// about 30 µs. Shorter chains slow down ingest, since each image costs a read.
	MaxChain      int
	MaxChainBytes int // the same limit in bytes; default 32 KiB
	// Checksum computes pd_checksum, normally pg.Checksum. Without it, page reads fail in lineages that have
	// Progress.DataChecksums set.
	Checksum func(page pg.Page, block pg.BlockNumber) uint16
	// Fatal is called when Pebble cannot continue, for example after a failed manifest write. It must end the process;
	// unflushed WAL is replayed after the next Open. The default panics.
	Fatal func(msg string)
	// Took, if set, receives the origin and duration of each successful page read. It must be fast.
	Took func(from ReadFrom, d time.Duration)

	testCompression *block.CompressionProfile
	testBlockSize   int
	testBatch       int    // versions in a writer's full batch
	testListStep    pg.LSN // blocklist.Step
	testWindow      pg.LSN // windows.Width
	testNested      uint32 // maxNested
	testForward     func(b *branchState, key pg.PageKey, lsn pg.LSN, page pg.Page)
	testStep        func() // called under Pebble's lock between the two steps that install.go describes
}

// ReadFrom identifies where a read found a page.
type ReadFrom uint8

// The values of ReadFrom.
const (
	FromMemory    ReadFrom = iota // the page cache
	FromDisk                      // local memtables or tables, possibly through the block cache
	FromElsewhere                 // the LayerSource
)

// Redoer applies deltas. It must be safe for concurrent use.
//
// Redo applies delta to page, which holds the previous version, and sets the page's LSN. If init is set, page is all
// zeros. Otherwise it is initialized (pd_upper is not 0), unless it is an SLRU page. If the type of change respects
// page LSNs and lsn is not after the page's, Redo skips the delta and returns false. page is undefined after an error.
type Redoer interface {
	Redo(page pg.Page, key pg.PageKey, lsn pg.LSN, init bool, delta []byte) (changed bool, err error)
}

// Origin is the type of the WAL record that produced a version, for a page's history.
type Origin struct {
	Rmgr uint8
	Info uint8
}

// Base specifies what a delta requires of the previous version of its page.
type Base uint8

// The values of Base.
const (
	// BaseRequired needs an existing, initialized page. Otherwise the delta is an invalid-page reference
	// (log_invalid_page): the fork does not grow, and the page is damaged until it is replaced, truncated or dropped.
	BaseRequired Base = iota
	// BaseInit starts from a zeroed page, whatever the previous version is (WILL_INIT). It extends the fork if needed.
	BaseInit
	// BaseOptional makes the delta a no-op on a missing or uninitialized page.
	BaseOptional
	// BaseZeroed treats a missing page as zeros and extends the fork (RBM_ZERO_ON_ERROR). The Redoer gets init for an
	// uninitialized page. All deltas of SLRU pages other than BaseInit behave like this, but without init.
	BaseZeroed

	// Suspect is a flag for any of the above. It marks a delta whose redo may fail, so that DamagedPages tests the
	// page.
	Suspect Base = 0x80
)

// Progress is the ingest position and state of a lineage. It becomes durable atomically with the data that it covers.
// Start <= Resume <= Readable, and none of them decreases.
type Progress struct {
	Start      pg.LSN // start (redo) LSN of the base backup, at which its pages are stored
	Consistent pg.LSN // end of the base backup, before which pages are not readable; 0 until it is reached
	Readable   pg.LSN // all records that end at or before it are stored
	Resume     pg.LSN // where WAL replay restarts: the start of the first record that is not fully stored

	// If Fork is not 0, the lineage shares the history of Parent at and below that LSN. See Store.Fork.
	Parent uint32 `json:",omitempty"`
	Fork   pg.LSN `json:",omitempty"`
	// Unsharded is set for a lineage that ForkUnsharded made.
	Unsharded bool `json:",omitempty"`

	// Horizon is the LSN below which versions may have been collected, or 0. Pins are the LSNs below it that remain
	// readable. See Store.SetHorizon.
	Horizon pg.LSN   `json:",omitempty"`
	Pins    []pg.LSN `json:",omitempty"`

	// Forgotten is the LSN up to which dropped forks may have lost their last size entry, or 0.
	Forgotten pg.LSN `json:",omitempty"`

	// Copied is the value of Resume at which Store.ImportMetadata created the lineage, or 0. This store has not read
	// the WAL before it.
	Copied pg.LSN `json:",omitempty"`

	Timeline      pg.TimelineID
	DataChecksums bool // pages are read with pd_checksum set

	// Unproven is the LSN from which the effects of the WAL are not fully known, or 0. The store only records it; the
	// caller must reject reads from there on.
	Unproven       pg.LSN
	UnprovenReason string

	// Unredone is set if a record had unknown effects on sizes or other metadata.
	Unredone *Unredone `json:",omitempty"`

	// Note is opaque data that the writer commits along with the progress.
	Note []byte

	// Noted is the LSN after which no note of a transaction is missing; see NotedAfter. Older releases take no notes,
	// and drop this field.
	Noted pg.LSN `json:",omitempty"`

	// Tracker is the state of the writer's notable.Tracker. Older releases drop it.
	Tracker []byte `json:",omitempty"`
}

// Unredone describes the records whose effects on metadata are unknown because redo could not handle them.
type Unredone struct {
	// Start is the start of the first such record. A release that supports it replays the WAL from here.
	Start pg.LSN
	// Metadata is the end of the first record whose effects reach beyond the relations that it names, or 0. No data
	// directory can be built from there on.
	Metadata pg.LSN `json:"Small,omitempty"`
	Reason   string // describes the record at Metadata, or else the one at Start
	Version  int    // redo.Version that could not handle them
}

// maxReread limits the WAL and history that are retained for a replay by a later release.
const maxReread = 64 << 30

// RereadFrom returns the LSN from which WAL and history must be retained so that a later release can replay the records
// in Unredone. held is false if there are none, or if more than 64 GiB of WAL has followed. In the latter case, only a
// new base backup repairs the lineage.
func (p *Progress) RereadFrom() (from pg.LSN, held bool) {
	if p.Unredone == nil || uint64(p.Readable-p.Unredone.Start) > maxReread {
		return 0, false
	}
	return p.Unredone.Start, true
}

// At returns the state as of an LSN, or nil if no such record starts before it. u may be nil.
func (u *Unredone) At(at pg.LSN) *Unredone {
	if u == nil || u.Start >= at {
		return nil
	}
	n := *u
	if n.Metadata > at {
		n.Metadata = 0
	}
	return &n
}
