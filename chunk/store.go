package chunk

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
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
	"everpage/wal/pg"
)

// memtables: one that is filled, and at most maxFrozen that become tables.
const (
	maxFrozen    = 2
	maxMemtables = maxFrozen + 1
)

// earlyMemtables is how many memtables are frozen before they are full after a writer was opened, each at twice the size of the one before, so that the first
// table doesn't wait until a whole memtable was filled.
const earlyMemtables = 2

// savedPerByte bounds how much compression may save in a memtable, in multiples of its size.
const savedPerByte = 4

// maxSublevels is how many overlapping tables may lie on top of the database before new ones wait for compactions. Half as many are compacted.
const maxSublevels = 60

// Store is an open page store. Its methods may be called from any goroutine.
type Store struct {
	chunks
	resources
	opt          Options
	fs           vfs.FS
	log          *slog.Logger
	db           any // a *pebbleDB: see database
	lock         io.Closer
	most         int // tables that may lie over each other on top: maxSublevels, or as many as Options.DiskBytes allows
	redoFailures redoFailures

	compactions compactions.Scheduler
	compacting  compactions.Running
	// unprobed is set while memtables have to be ingested without reading older tables: see writeTables.
	unprobed atomic.Bool

	upgrading sync.Mutex
	upgraded  atomic.Bool // the directory has FormatVersion

	branches sync.Map // uint32 → *branchState
	state    atomic.Pointer[readState]
	iters    iterators
	readers  sync.WaitGroup

	// covering is held while coverage changes, before tables and mu.
	covering sync.Mutex
	imports  atomic.Uint64
	tables   sync.Mutex // held while tables come in or go, the memtable's own among them

	opening sync.RWMutex // held for reading while an iterator is made

	mu       sync.Mutex
	dropping map[shardOf]bool
	cond     *sync.Cond // memtables were frozen, written or failed
	share    memtable.Share
	active   *flushable   // has no memory while it is empty
	frozen   []*flushable // oldest first
	gen      uint64
	frozenN  uint64 // memtables ever frozen
	early    int    // how many memtables more are frozen before they are full
	flushedN uint64 // memtables ever written
	failures uint64 // attempts to write a memtable that failed
	writeErr error  // of the last attempt
	closing  bool
	stop     bool

	retry     chan struct{} // asks the flusher to try again
	compacted chan struct{} // a compaction ended: for who waits with a table
	replaced  chan struct{} // the same for idleLoop
	quit      chan struct{}
	flusher   sync.WaitGroup
	waiting   atomic.Int32 // goroutines that wait for the flusher
	images    atomic.Uint64
	fetched   atomic.Uint64
	repaired  atomic.Uint64
	decayed   sync.Map    // shardOf → struct{}: those of which something corrupt was read
	suspect   atomic.Bool // Pebble has found corruption since the last scrub of all branches began
	lineage   atomic.Pointer[lineage]
	source    atomic.Pointer[sourceBox]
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
	if o.SegmentBlocks == 0 {
		o.SegmentBlocks = pg.SegmentBlocks
	}
	if o.Shards == 0 {
		o.Shards = placement.DefaultShards
	}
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

// Open opens the store in opt.Dir, making it if the directory is empty or absent.
// It fails with ErrLocked (naming the pid) if another process has it open, with ErrFormat if a newer release wrote it.
func Open(opt Options) (_ *Store, err error) {
	if err := opt.defaults(); err != nil {
		return nil, err
	}
	s := &Store{
		opt:       opt,
		chunks:    chunks{opt.SegmentBlocks, opt.Shards},
		log:       opt.Logger,
		resources: opt.Shared.acquire(&opt),
		active:    &flushable{},
		retry:     make(chan struct{}, 1),
		compacted: make(chan struct{}, 1),
		replaced:  make(chan struct{}, 1),
		quit:      make(chan struct{}),
		dropping:  map[shardOf]bool{},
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
	s.lineage.Store(&lineage{})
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
	tmp := s.fs.PathJoin(opt.Dir, ingestDir)
	if err := s.fs.RemoveAll(tmp); err != nil {
		return nil, fmt.Errorf("open page store: %w", err)
	}
	if err := s.fs.MkdirAll(tmp, 0o700); err != nil {
		return nil, fmt.Errorf("open page store: %w", err)
	}
	s.ballast.Take()
	db := &pebbleDB{opt: pebbleOptions(s)}
	s.db = db
	if db.DB, err = pebble.Open(s.fs.PathJoin(opt.Dir, "pebble"), db.opt); err != nil {
		return nil, fmt.Errorf("open page store %s: %w", opt.Dir, err)
	}
	if err := syncDir(s.fs, opt.Dir); err != nil { // its database is new, perhaps
		return nil, errors.Join(fmt.Errorf("open page store: %w", err), db.Close())
	}
	s.publish()
	err = s.loadBranches()
	if err == nil { // else a branch whose progress can't be read would be taken for one that nothing was committed to
		err = s.sweep()
	}
	if err != nil {
		s.dropIdle(true)
		db.Close()
		return nil, fmt.Errorf("open page store %s: %w", opt.Dir, err)
	}
	s.loadRedoFailures()
	s.flusher.Add(2)
	go s.flushLoop()
	go s.idleLoop()
	return s, nil
}

// Close makes everything that was committed durable and closes the store. Writers fail from here on. The store is closed also after an error, which
// tells that something committed is not durable and must be fed again.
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
	err = errors.Join(err, database(s).Close())
	s.opt.Shared.release()
	return errors.Join(err, s.lock.Close())
}

// publish makes the memtables as they are now what readers see. Under s.mu, or before the store is shared.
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
		Cache:                       s.blocks.(*pebble.Cache),
		FileCache:                   s.files.(*pebble.FileCache),
		Comparer:                    format.Comparer,
		Filters:                     format.Filters(),
		DisableWAL:                  true,
		FS:                          tables,
		FormatMajorVersion:          pebble.FormatTableFormatV6,
		Logger:                      pebbleLog{s},
		MemTableSize:                64 << 10,     // only deletions of branches pass through it, and it is taken from the block cache
		L0CompactionThreshold:       maxSublevels, // twice the tables over each other at which they are compacted. Each time the level below is written again: rarer ones write less, and bloom filters keep reads from many tables cheap
		L0StopWritesThreshold:       1000,         // memtables wait in flushLoop instead
		LBaseMaxBytes:               2 << 30,      // about twice what a compaction of level 0 adds; a smaller level would pass all of it on at once
		CompactionConcurrencyRange:  func() (int, int) { return 1, 2 },
		MaxManifestFileSize:         16 << 20,
		MemTableStopWritesThreshold: 4,
		EventListener: &pebble.EventListener{
			// By default this ends the process. Whoever reads the table gets the error, and all other tables are still good.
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
	// A read walks down an object's versions, so that older ones belong beside the newest, not in blocks of their own.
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
	fit(s, o)
	s.most = o.L0CompactionThreshold
	o.EnsureDefaults()
	return o
}

// fit makes compactions so small that what one writes, while all that it replaces is still there, takes about a quarter of Options.DiskBytes at most: of the tables on
// top, as of the level that they are merged into, there is less, and what is merged further down is a few tables at a time.
func fit(s *Store, o *pebble.Options) {
	d := s.opt.DiskBytes
	if d == 0 {
		return
	}
	// The first compactions take all tables on top; these may be twice as many until one ends.
	o.L0CompactionThreshold = int(min(int64(o.L0CompactionThreshold), max(2*(d/8/s.opt.MemtableBytes), 4)))
	o.LBaseMaxBytes = min(o.LBaseMaxBytes, max(d/16, 1<<20))
	for i := range o.TargetFileSizes {
		o.TargetFileSizes[i] = min(o.TargetFileSizes[i], max(d/256, 128<<10)) // up to 25 of them are merged at once
	}
	o.MaxManifestFileSize = min(o.MaxManifestFileSize, max(d/64, 256<<10))
}

// pebbleLog passes on what matters of the database's own log.
type pebbleLog struct{ s *Store }

func (l pebbleLog) Infof(string, ...any) {}

func (l pebbleLog) Errorf(format string, args ...any) {
	l.s.log.Error("Pebble reported an error", "err", fmt.Sprintf(format, args...))
}

// Fatalf is called where the database can't go on, as when its manifest can't be written. It must not return.
func (l pebbleLog) Fatalf(format string, args ...any) {
	msg := fmt.Sprintf(format, args...)
	l.s.log.Error("Pebble reported a fatal error", "err", msg)
	l.s.opt.Fatal(msg)
	select {}
}

// lockDir takes the directory for this process.
func lockDir(fs vfs.FS, dir string) (io.Closer, error) {
	pidFile := fs.PathJoin(dir, "PID")
	c, err := fs.Lock(fs.PathJoin(dir, "LOCK"))
	if err != nil {
		who := "an unknown process"
		if b, rerr := readFile(fs, pidFile); rerr == nil {
			who = "process " + strings.TrimSpace(string(b))
		}
		return nil, fmt.Errorf("page store %s is %w: %s has it open: %v", dir, ErrLocked, who, err)
	}
	if err := writeFile(fs, dir, "PID", fmt.Sprintf("%d\n", os.Getpid())); err != nil {
		c.Close()
		return nil, fmt.Errorf("open page store: %w", err)
	}
	return c, nil
}

// MaxShards is the greatest number of shards: keys bear it in two bytes.
const MaxShards = 1 << 16

// Shards is the number of shards that chunks hash into.
func (s *Store) Shards() uint32 { return s.opt.Shards }

// Shard is the shard of a page.
func (s *Store) Shard(key pg.PageKey) placement.Shard { return s.shard(key) }

// SegmentBlocks is the number of blocks in one chunk of a relation fork.
func (s *Store) SegmentBlocks() uint32 { return s.opt.SegmentBlocks }

func readFile(fs vfs.FS, name string) ([]byte, error) {
	f, err := fs.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, 1<<16))
}

// writeFile replaces a small file, durably.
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

func syncDir(fs vfs.FS, dir string) error {
	d, err := fs.OpenDir(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// Stats is what the store uses.
type Stats struct {
	MemtableBytes   int64  // of versions in memory, not yet in tables
	FrozenMemtables int    // memtables waiting to become tables
	Flushes         uint64 // memtables that became tables
	Images          uint64 // images added to bound chains
	Fetched         uint64 // reads that took versions from the source
	Repaired        uint64 // of these, because what is here is corrupt
	DiskBytes       uint64
	Passing         uint64 // of these, what compactions write and what they have replaced: it goes by itself
	Tables          int64
	CacheHits       int64 // of the block cache, for all stores that share it
	CacheMisses     int64
	ReadAmp         int    // tables that a read may have to look into
	Compacting      int64  // compactions under way
	DebtBytes       uint64 // still to be compacted
	Written         uint64 // bytes written by flushes and compactions
	WriteErr        error  // why tables can't be written now, or nil
}

// Stats tells what the store uses now.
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
	st.ReadAmp, st.Compacting, st.DebtBytes = m.ReadAmp(), m.Compact.NumInProgress, m.Compact.EstimatedDebt
	t := m.Total()
	st.Tables = t.TablesCount
	st.Written = t.TableBytesIngested + t.TableBytesCompacted + t.TableBytesFlushed
	return st
}

const retryEvery = time.Second
