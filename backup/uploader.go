package backup

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// History is the page store that is backed up: *chunk.Store.
type History interface {
	merger
	pruner
	Branches() []uint32
	Progress(branch uint32) (chunk.Progress, bool)
	Durable(branch uint32) (chunk.Progress, bool)
	Flush() error
	Since(branch uint32, shard placement.Shard) (from pg.LSN, whole bool)
	Shards() uint32
	SegmentBlocks() uint32
	ExportLayer(ctx context.Context, spec chunk.LayerSpec, w io.Writer) (chunk.Layer, error)
	ExportMetadata(ctx context.Context, branch uint32, from, to pg.LSN, w io.Writer) (chunk.Layer, error)
}

// merger is what merging layers from the object store needs of a page store.
type merger interface {
	MergeLayers(ctx context.Context, layers []*chunk.LayerFile, spec chunk.MergeSpec, w io.Writer) (chunk.Layer, error)
	Relations(ctx context.Context, branch uint32, at pg.LSN, from pg.RelFork, fn func(fork pg.RelFork, blocks uint32) error) error
	Forks(ctx context.Context, branch uint32, at pg.LSN, fn func(f chunk.ForkState) error) error
}

// Options configures an Uploader. Log, Report, Known, Owns, PackBytes and Shared are optional.
type Options struct {
	// Report receives the outcome of each round's optional tasks, such as merges, which Status omits. If it is nil,
	// failures are logged.
	Report func(task string, err error)

	Store    store.Store
	Registry Registry
	History  History
	// Damage, if not nil, keeps merges and repairs from downloading damaged layers again.
	Damage *DamageRecord
	// Root returns the root without its Branches, or false if no primary is followed yet.
	Root func() (Root, bool)
	// Stamper, if not nil, is consulted before a root is written.
	Stamper Stamper
	// Wrote, if not nil, receives a root whenever it is known to be the newest in the store.
	Wrote func(*Root)
	// Retained returns the reads of a lineage that the cluster retains, after a read barrier. The page store may lag
	// behind that. If it is nil, no other node shares the backup.
	Retained func(ctx context.Context, branch uint32) (chunk.Served, error)
	// Archived returns, on the leader, the end of a lineage's archived WAL. Recovery replays that WAL from the end of
	// the metadata.
	Archived func(branch uint32) pg.LSN
	Hurry    func() // asks for the newest WAL to be archived
	// Known lists the lineages that the registry may know, even if this node lacks them. If nil, those of History are
	// used.
	Known     func() []uint32
	Owns      func(ctx context.Context) error // verifies store ownership; see Owner.Check
	Dir       string                          // staging directory for objects
	PackBytes int64                           // size at which an object is finished and uploaded; also bounds merges
	Every     time.Duration                   // maximum interval between uploads while there is new data
	Bytes     uint64                          // amount of new WAL that triggers an early upload
	Shared    *Shared                         // with the Uploaders of other sources
	Log       *slog.Logger
}

// Uploader periodically uploads new versions from the page store to the object store.
type Uploader struct {
	opt   Options
	now   chan chan error
	tasks chan func(context.Context) // to be run between two rounds
	packs atomic.Int64               // bytes of temporary files
	clock Clock

	// The following belong to the goroutine of Run.
	policy   policy
	known    map[shardKey]*Manifest // what Current refers to
	refs     map[shardKey]string
	schedule schedule
	merges   merges
	images   map[shardKey]int64           // bytes that a shard's next image layer is expected to take, where the manifest does not tell
	extended map[uint32][]placement.Shard // that got a layer in this round, by branch
	blocks   map[uint32][]int64           // see shardBlocks
	files    map[uint32]int64             // see countFiles
	releases map[uint32]lineageRelease    // see released

	rooting chan struct{} // holds one while a root is being written, or must not be; it guards what follows
	roots   *rootWriter   // nil: not open
	root    string        // what its last root says; "": it wrote none

	mu    sync.Mutex
	st    Status
	began time.Time // of the oldest object that is being uploaded or awaits its manifest; zero: there is none
}

type shardKey struct {
	branch uint32
	shard  placement.Shard
}

// Status is the progress of an Uploader.
type Status struct {
	Last     time.Time // time of the last successful round, even if no pages were due
	LSN      pg.LSN    // end of that upload on the newest lineage
	Uploaded uint64    // bytes of layers
	Layers   uint64
	Err      error

	LastLayer time.Time // when a layer was last uploaded
}

// New creates an Uploader.
func New(opt Options) *Uploader {
	if opt.Log == nil {
		opt.Log = slog.New(slog.DiscardHandler)
	}
	if opt.Wrote == nil {
		opt.Wrote = func(*Root) {}
	}
	if opt.Shared == nil {
		opt.Shared = NewShared(nil)
	}
	u := &Uploader{
		opt: opt, now: make(chan chan error), tasks: make(chan func(context.Context)), rooting: make(chan struct{}, 1),
		policy: policy{maxLayers: maxLayers, maxBytes: mergePacks * opt.PackBytes, imageSaves: minImageSaves, imageShare: imageShare, imageSpacing: minImageSpacing},
		known:  map[shardKey]*Manifest{}, refs: map[shardKey]string{}, releases: map[uint32]lineageRelease{},
		images: map[shardKey]int64{}, blocks: map[uint32][]int64{}, files: map[uint32]int64{}, extended: map[uint32][]placement.Shard{},
	}
	u.schedule = schedule{opt: &u.opt, seen: map[uint32][]pg.LSN{}}
	u.merges = merges{u: u, avoided: map[layerKey]time.Time{}}
	return u
}

// report passes the outcome of an optional task to Options.Report.
func (u *Uploader) report(task string, err error) {
	if u.opt.Report != nil {
		u.opt.Report(task, err)
	} else if err != nil && !errors.Is(err, context.Canceled) {
		u.opt.Log.Warn("a background task is failing: "+task, "error", err)
	}
}

// Status returns the current progress.
func (u *Uploader) Status() Status {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.st
}

// Uploading returns the age of the oldest object that is being uploaded or that no manifest names yet; 0 if there is
// none.
func (u *Uploader) Uploading() time.Duration {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.began.IsZero() {
		return 0
	}
	return time.Since(u.began)
}

func (u *Uploader) setBegan(at time.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.began = at
}

// Gathered returns the disk space used by staged objects, whose files are unlinked.
func (u *Uploader) Gathered() int64 { return u.packs.Load() }

// Now uploads what is new and merges the layers that are due. It returns when all that is in the store.
func (u *Uploader) Now(ctx context.Context) error {
	done := make(chan error, 1)
	select {
	case u.now <- done:
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// backoff is how often uploads and downloads that fail are tried again.
var backoff = retry.Backoff{Min: time.Second, Max: 30 * time.Second}

func (u *Uploader) note(err error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.st.Err = err
	if err == nil {
		u.st.Last = time.Now()
	}
}

// manifest is what the registry refers to, from memory or from the store.
func (u *Uploader) manifest(ctx context.Context, key shardKey, ref string) (*Manifest, error) {
	if u.refs[key] == ref && u.known[key] != nil {
		return u.known[key], nil
	}
	m, err := readManifestOf(ctx, u.opt.Store, key, ref)
	if err != nil {
		return nil, err
	}
	u.known[key], u.refs[key] = m, ref
	return m, nil
}
