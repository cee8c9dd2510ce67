package chunk

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"everpage/chunk/format"
	"everpage/chunk/internal/badblocks"
	"everpage/chunk/internal/compactions"
	"everpage/chunk/memtable"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/cluster/placement"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file opens, configures and closes a Store.
//
// Lock order. A goroutine acquires the store's locks in this order, and may skip any of them:
//
//  1. Store.covering, which serializes changes of coverage, or clockScans.mu.
//  2. Store.tables serializes ingestions, excises and range deletions.
//  3. Store.mu guards the memtables and the mutable state of each lineage.
//  4. At most one of Store.opening, branchState.mu, iterators.mu, passes.mu and redoFailures.mu.
//  5. The internal locks of Pebble and of the subpackages. Pebble's callbacks take none of the locks above.
//
// The flusher takes tables and mu, but never covering. A goroutine may therefore wait for a flush while it holds
// covering, but not while it holds tables. Waiting on Store.cond releases mu.
//
// Page reads take none of the first three locks. Progress, coverage, ancestry and the list of memtables are immutable
// values behind atomic pointers. Shared.mu and the locks of a LayerFile are independent of this order.

// A store has one active memtable and at most maxFrozen that wait to be flushed.
const (
	maxFrozen    = 2
	maxMemtables = maxFrozen + 1
)

// earlyMemtables is the number of memtables that are frozen early after a writer is opened, each at twice the size of
// the previous one, so that the first flush does not wait for a full memtable.
const earlyMemtables = 2

// savedPerByte limits the bytes that image compression may save in one memtable, as a multiple of the memtable size.
const savedPerByte = 4

// maxSublevels is the number of L0 sublevels at which ingestion waits for compactions. Compaction starts at half of it.
const maxSublevels = 60

// Store is an open page store. It is safe for concurrent use.
type Store struct {
	chunks
	resources
	opt           Options
	fs            vfs.FS
	log           *slog.Logger
	db            any // a *pebbleDB; database.go explains why it is untyped
	lock          io.Closer
	sublevelLimit int   // maxSublevels, or fewer to fit Options.DiskBytes
	readOnly      error // why the database is read-only, or nil; see readonly.go
	manifestBytes int64 // at Open
	earlyLimit    int   // earlyMemtables, or 0 if the disk was full at Open
	redoFailures  redoFailures
	clockScans    clockScans
	passes        passes
	retained      atomic.Pointer[map[uint32]*retainedTree] // see SetRetained
	independent   independentCounts
	shardWrites   []atomic.Uint64

	compactions compactions.Scheduler
	compacting  compactions.Running
	// unprobed is set while memtables must be ingested without reading older tables. See writeTables.
	unprobed atomic.Bool

	branches sync.Map                  // uint32 → *branchState
	state    atomic.Pointer[readState] // replaced under mu and iters.mu
	iters    iterators
	readers  sync.WaitGroup // Close waits for them; added to under iters.mu

	// The lock order is at the top of this file.
	covering retry.Mutex   // held while coverage changes, or must not change
	imports  atomic.Uint64 // numbers the temporary tables
	tables   retry.Mutex   // held while tables are added or removed

	opening sync.RWMutex // guards pebbleDB.before; read-locked to open an iterator

	// mu guards the fields from here to stop, and most of each branchState.
	mu       sync.Mutex
	dropping map[shardOf]bool // shards with a drop or eviction in progress
	cond     *sync.Cond       // signals a freeze, a finished or failed flush, and stop
	share    memtable.Share
	active   *flushable   // has no memory while it is empty
	frozen   []*flushable // oldest first
	gen      uint64       // see readState.gen
	frozenN  uint64       // memtables frozen since Open
	early    int          // remaining earlyMemtables
	flushedN uint64       // memtables flushed since Open
	failures uint64       // failed flush attempts
	writeErr error        // result of the last flush attempt
	closing  bool         // Close was called; writes are rejected
	stop     bool         // the final flush is over; the flusher must exit

	retry         chan struct{} // asks the flusher to try again
	compacted     chan struct{} // wakes awaitCompactions when a compaction ends
	replaced      chan struct{} // wakes idleLoop when a compaction ends
	quit          chan struct{}
	flusher       sync.WaitGroup
	waiting       atomic.Int32 // goroutines that wait for the flusher
	images        atomic.Uint64
	fetched       atomic.Uint64
	repaired      atomic.Uint64
	corruptShards sync.Map                 // set of shardOf in which corruption was found
	suspect       atomic.Bool              // Pebble has reported corruption since Locate last began
	forkPoints    atomic.Pointer[ancestry] // replaced under mu
	source        atomic.Pointer[sourceBox]
}

func (o *Options) defaults() error {
	if o.RedoerOf == nil {
		if o.Redoer == nil {
			return errors.New("open page store: Options.Redoer is missing")
		}
		o.RedoerOf = func(uint32) Redoer { return o.Redoer }
	}
	if o.Dir == "" {
		return errors.New("open page store: Options.Dir is missing")
	}
	if o.FS == nil {
		o.FS = vfs.Default
	}
	if o.Shared == nil {
		o.Shared = &Shared{}
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	set := func(v *int64, def int64) {
		if *v == 0 {
			*v = def
		}
		*v = max(*v, 0)
	}
	set(&o.CacheBytes, 56<<20)
	set(&o.MemtableBytes, 32<<20)
	set(&o.PageCacheBytes, 48<<20)
	set(&o.DepthBytes, 16<<20)
	set(&o.ReserveBytes, 32<<20)
	if o.MemtableBytes > 512<<20 {
		return fmt.Errorf("open page store: Options.MemtableBytes is %d, but must be at most 512 MiB", o.MemtableBytes)
	}
	o.SegmentBlocks = cmp.Or(o.SegmentBlocks, pg.SegmentBlocks)
	o.Shards = cmp.Or(o.Shards, placement.DefaultShards)
	if o.Shards > MaxShards {
		return fmt.Errorf("open page store: Options.Shards is %d, but must be at most %d", o.Shards, MaxShards)
	}
	if o.MaxChain <= 0 {
		o.MaxChain = 400
	}
	if o.MaxChainBytes <= 0 {
		o.MaxChainBytes = 32 << 10
	}
	if o.Fatal == nil {
		o.Fatal = func(msg string) { panic("everpage store: " + msg) }
	}
	return nil
}

// Open opens the store in opt.Dir, and creates it if the directory is empty or absent. It fails with ErrLocked, naming
// the process, if the store is already open, and with ErrFormat if this release cannot read its format. On a full disk
// the store may be read-only; see [Store.ReadOnly].
func Open(opt Options) (_ *Store, err error) {
	if err := opt.defaults(); err != nil {
		return nil, err
	}
	s := &Store{
		opt:         opt,
		chunks:      chunks{opt.SegmentBlocks, opt.Shards},
		log:         opt.Logger,
		resources:   opt.Shared.acquire(&opt),
		active:      &flushable{},
		shardWrites: make([]atomic.Uint64, opt.Shards),
		retry:       make(chan struct{}, 1),
		compacted:   make(chan struct{}, 1),
		replaced:    make(chan struct{}, 1),
		quit:        make(chan struct{}),
		dropping:    map[shardOf]bool{},
	}
	defer func() {
		if err == nil {
			return
		}
		if s.lock != nil {
			s.lock.Close()
		}
		opt.Shared.release()
	}()
	s.share.Budget, s.compactions.Slots = s.memory, s.slots
	s.cond = sync.NewCond(&s.mu)
	s.forkPoints.Store(&ancestry{})
	s.fs = vfs.OnDiskFull(opt.FS, s.ballast.Release)
	if err := s.fs.MkdirAll(opt.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("open page store: %w", err)
	}
	if err := syncDir(s.fs, s.fs.PathDir(opt.Dir)); err != nil {
		return nil, fmt.Errorf("open page store: %w", err)
	}
	if s.lock, err = lockDir(opt.FS, opt.Dir); err != nil {
		return nil, err
	}
	if err := checkFormat(s); err != nil {
		return nil, err
	}
	if err := s.fs.RemoveAll(s.fs.PathJoin(opt.Dir, ingestDir)); err != nil {
		return nil, fmt.Errorf("open page store: %w", err)
	}
	if err := s.chooseMode(); err != nil {
		return nil, fmt.Errorf("open page store: %w", err)
	}
	s.ballast.Take()
	// Memtables that cannot be flushed must not be frozen early, or they could not hold what they did before a restart.
	if s.readOnly == nil && s.ballast.Room(2*maxMemtables*opt.MemtableBytes) == nil {
		s.earlyLimit = earlyMemtables
	}
	db := &pebbleDB{opt: pebbleOptions(s)}
	s.db = db
	if db.DB, err = pebble.Open(s.fs.PathJoin(opt.Dir, "pebble"), db.opt); err != nil {
		return nil, fmt.Errorf("open page store %s: %w", opt.Dir, err)
	}
	if err := syncDir(s.fs, opt.Dir); err != nil { // Pebble may have created its directory
		return nil, errors.Join(fmt.Errorf("open page store: %w", err), db.Close())
	}
	s.publish()
	err = s.loadBranches()
	if err == nil { // otherwise a lineage with unreadable progress would be deleted as an orphan
		err = s.dropOrphans()
	}
	if err != nil {
		s.dropIdle(true)
		db.Close()
		return nil, fmt.Errorf("open page store %s: %w", opt.Dir, err)
	}
	s.loadRedoFailures()
	s.loadPasses()
	s.flusher.Go(s.flushLoop)
	s.flusher.Go(s.idleLoop)
	return s, nil
}

// Close flushes all committed data, waits for reads in progress and closes the store. Writers and further calls of
// Close fail with ErrClosed. The store is closed even after an error, in which case committed WAL may have to be
// replayed from Progress.Resume after the next Open.
func (s *Store) Close() error {
	s.mu.Lock()
	if s.closing {
		s.mu.Unlock()
		return ErrClosed
	}
	s.closing = true
	s.branches.Range(func(_, b any) bool {
		b.(*branchState).wake(true)
		return true
	})
	s.mu.Unlock()
	err := s.flush(false)
	s.mu.Lock()
	s.stop = true
	close(s.quit)
	s.cond.Broadcast()
	s.mu.Unlock()
	s.flusher.Wait()
	s.mu.Lock()
	s.share.Close()
	s.mu.Unlock()
	s.dropIdle(true)
	s.readers.Wait()
	s.saveRedoFailures()
	closed := database(s).Close()
	if !disk.IsFull(closed) { // Pebble only marks the end of its log, which is unused
		err = errors.Join(err, closed)
	}
	s.opt.Shared.release()
	return errors.Join(err, s.lock.Close())
}

// publish installs a readState with the current memtables. s.mu must be held, except during Open.
func (s *Store) publish() {
	st := &readState{mems: make([]*flushable, 0, maxMemtables), gen: s.gen}
	st.mems = append(st.mems, s.active)
	for i := len(s.frozen) - 1; i >= 0; i-- {
		st.mems = append(st.mems, s.frozen[i])
	}
	s.install(st)
}

func pebbleOptions(s *Store) *pebble.Options {
	tables := &badblocks.FS{FS: s.fs}
	o := &pebble.Options{
		Cache:              s.blocks.(*pebble.Cache),
		FileCache:          s.files.(*pebble.FileCache),
		Comparer:           format.Comparer,
		Filters:            format.Filters(),
		DisableWAL:         true,
		ReadOnly:           s.readOnly != nil,
		FS:                 tables,
		FormatMajorVersion: pebble.FormatTableFormatV6,
		Logger:             pebbleLog{s},
		// It holds only the deletions of lineages, and is charged to the block cache.
		MemTableSize: 64 << 10,
		// Pebble compacts at half this depth. Each compaction rewrites the level below, so rare ones write less, and
		// Bloom filters keep reads of many tables cheap.
		L0CompactionThreshold: maxSublevels,
		L0StopWritesThreshold: 1000, // see awaitCompactions
		// About twice the output of an L0 compaction. A smaller level would pass all of it on at once.
		LBaseMaxBytes:               2 << 30,
		CompactionConcurrencyRange:  func() (int, int) { return 1, 2 },
		MaxManifestFileSize:         16 << 20,
		MemTableStopWritesThreshold: 4,
		EventListener: &pebble.EventListener{
			// The default handler exits the process. Here only the affected reads fail; other tables remain usable.
			DataCorruption: func(i pebble.DataCorruptionInfo) {
				tables.Report(i.Path, i.Details)
				s.suspect.Store(true)
				s.log.Error("a table of the page store is corrupt", "err", i.Details, "path", i.Path)
			},
			CompactionBegin: s.compacting.Begin,
			CompactionEnd: func(i pebble.CompactionInfo) {
				s.compacting.End(i)
				if !errors.Is(i.Err, pebble.ErrCancelledCompaction) {
					s.compactions.Ended(i.Err)
				}
				for _, c := range []chan struct{}{s.compacted, s.replaced} {
					select {
					case c <- struct{}{}:
					default:
					}
				}
			},
		},
	}
	o.Experimental.CompactionScheduler = &s.compactions
	// A read walks an object's versions, so older ones belong next to the newest, not in value blocks.
	o.Experimental.SpanPolicyFunc = func([]byte) (pebble.SpanPolicy, []byte, error) {
		return pebble.SpanPolicy{ValueStoragePolicy: pebble.ValueStorageLowReadLatency, DisableValueSeparationBySuffix: true}, nil, nil
	}
	if s.opt.testStep != nil {
		o.DebugCheck = func(*pebble.DB) error {
			s.opt.testStep()
			return nil
		}
	}
	o.BlockPropertyCollectors = []func() pebble.BlockPropertyCollector{format.NewLSNCollector, format.NewLSNSetCollector}
	compression := block.FastestCompression
	if s.opt.testCompression != nil {
		compression = s.opt.testCompression
	}
	for i := range o.Levels {
		l := &o.Levels[i]
		l.BlockSize = cmp.Or(s.opt.testBlockSize, 32<<10)
		l.IndexBlockSize = 64 << 10
		l.FilterPolicy = format.Filter
		l.FilterType = pebble.TableFilter
		l.Compression = func() *block.CompressionProfile { return compression }
	}
	for i := range o.TargetFileSizes {
		o.TargetFileSizes[i] = 16 << 20
	}
	fitDiskBudget(s, o)
	s.sublevelLimit = o.L0CompactionThreshold
	o.EnsureDefaults()
	return o
}

// fitDiskBudget limits compactions so that the output of one, which coexists with its input, takes at most about a
// quarter of Options.DiskBytes. It reduces L0, the base level and the size of tables.
func fitDiskBudget(s *Store, o *pebble.Options) {
	d := s.opt.DiskBytes
	if d == 0 {
		return
	}
	// An L0 compaction takes all L0 tables, and their number may double before it ends.
	o.L0CompactionThreshold = int(min(int64(o.L0CompactionThreshold), max(2*(d/8/s.opt.MemtableBytes), 4)))
	o.LBaseMaxBytes = min(o.LBaseMaxBytes, max(d/16, 1<<20))
	for i := range o.TargetFileSizes {
		o.TargetFileSizes[i] = min(o.TargetFileSizes[i], max(d/256, 128<<10)) // a compaction takes up to 25
	}
	o.MaxManifestFileSize = min(o.MaxManifestFileSize, max(d/64, 256<<10))
}

// pebbleLog forwards Pebble's errors to the store's logger.
type pebbleLog struct{ s *Store }

func (l pebbleLog) Infof(string, ...any) {}

func (l pebbleLog) Errorf(format string, args ...any) {
	l.s.log.Error("Pebble reported an error", "err", fmt.Sprintf(format, args...))
}

// Fatalf is called when Pebble cannot continue, for example after a failed manifest write. It must not return.
func (l pebbleLog) Fatalf(format string, args ...any) {
	msg := fmt.Sprintf(format, args...)
	l.s.log.Error("Pebble reported a fatal error", "err", msg)
	l.s.opt.Fatal(msg)
	select {}
}

// pidFile names the process that has locked the directory.
const pidFile = "PID"

// lockDir locks the directory.
func lockDir(fs vfs.FS, dir string) (io.Closer, error) {
	c, err := fs.Lock(fs.PathJoin(dir, "LOCK"))
	if err != nil {
		who := "an unknown process"
		if b, rerr := readFile(fs, fs.PathJoin(dir, pidFile)); rerr == nil {
			who = "process " + strings.TrimSpace(string(b))
		}
		return nil, fmt.Errorf("page store %s is %w: %s has it open: %v", dir, ErrLocked, who, err)
	}
	return c, nil
}

// MaxShards is the maximum number of shards. A key stores the shard in two bytes.
const MaxShards = 1 << 16

// Shards returns the number of shards that chunks hash into.
func (s *Store) Shards() uint32 { return s.opt.Shards }

// Shard returns the shard of a page.
func (s *Store) Shard(key pg.PageKey) placement.Shard { return s.shard(key) }

// SegmentBlocks returns the number of blocks in one chunk of a relation fork.
func (s *Store) SegmentBlocks() uint32 { return s.opt.SegmentBlocks }

func readFile(fs vfs.FS, name string) ([]byte, error) {
	f, err := fs.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, 1<<16))
}

// writeFile replaces a small file atomically and durably.
func writeFile(fs vfs.FS, dir, name, text string) error {
	tmp, path := fs.PathJoin(dir, name+".tmp"), fs.PathJoin(dir, name)
	f, err := fs.Create(tmp, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write([]byte(text))
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := fs.Rename(tmp, path); err != nil {
		return err
	}
	return syncDir(fs, dir)
}

// readHint decodes a JSON file in the store's directory, and reports whether it could.
func (s *Store) readHint(name string, v any) bool {
	f, err := s.fs.Open(s.fs.PathJoin(s.opt.Dir, name))
	if err != nil {
		return false
	}
	defer f.Close()
	return json.NewDecoder(f).Decode(v) == nil
}

// writeHint replaces such a file.
func (s *Store) writeHint(name string, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return writeFile(s.fs, s.opt.Dir, name, string(text))
}

func syncDir(fs vfs.FS, dir string) error {
	d, err := fs.OpenDir(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// Stats describes a store's resource usage. Counters start at Open.
type Stats struct {
	MemtableBytes   int64  // size of the unflushed memtables
	FrozenMemtables int    // memtables waiting to be flushed
	Flushes         uint64 // memtables flushed
	Images          uint64 // images materialized to bound chains
	Fetched         uint64 // chains fetched from the LayerSource
	Repaired        uint64 // reads that bypassed local corruption that way
	DiskBytes       uint64
	Passing         uint64 // transient part of DiskBytes: obsolete tables and output of running compactions
	Tables          int64
	CacheHits       int64 // of the block cache, for all stores that share it
	CacheMisses     int64
	ReadAmp         int    // tables that a read may have to consult
	Written         uint64 // bytes written by flushes and compactions
	WriteErr        error  // error of the last flush attempt, or nil
}

// Stats returns the current statistics. After Close, only Images, Fetched and Repaired are set.
func (s *Store) Stats() Stats {
	st := Stats{Images: s.images.Load(), Fetched: s.fetched.Load(), Repaired: s.repaired.Load()}
	s.mu.Lock()
	if s.stop {
		s.mu.Unlock()
		return st
	}
	st.MemtableBytes = s.active.Size
	for _, r := range s.frozen {
		st.MemtableBytes += r.Size
	}
	st.FrozenMemtables, st.Flushes, st.WriteErr = len(s.frozen), s.flushedN, s.writeErr
	m := database(s).Metrics()
	s.mu.Unlock()
	st.DiskBytes = m.DiskSpaceUsage()
	st.Passing = m.Table.Local.ObsoleteSize + m.Table.Local.ZombieSize + uint64(max(m.Compact.InProgressBytes, 0))
	st.CacheHits, st.CacheMisses = m.BlockCache.Hits, m.BlockCache.Misses
	st.ReadAmp = m.ReadAmp()
	t := m.Total()
	st.Tables = t.TablesCount
	st.Written = t.TableBytesIngested + t.TableBytesCompacted + t.TableBytesFlushed
	return st
}

const retryEvery = time.Second
