package chunk

import (
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2"

	"everpage/chunk/internal/ballast"
	"everpage/chunk/internal/compactions"
	"everpage/chunk/internal/depths"
	"everpage/chunk/memtable"
	"everpage/chunk/pagecache"
)

// This file manages the resources that stores share. Shared.mu guards the fields of Shared and is taken only by Open
// and Close. Each resource does its own synchronization.

// Shared bounds the caches, memtables, open files, compactions and reserved disk space of several stores together. The
// zero value is ready for use.
//
// The Options of the first store that is opened with it set the sizes. That store also holds the reserved space, so it
// must be on the same file system as the others, and be closed last.
type Shared struct {
	mu     sync.Mutex
	stores int
	refund func() // releases the block cache reservation that charge made
	resources
}

// resources are the objects that a store shares with others.
type resources struct {
	blocks, files interface{ Unref() } // a *pebble.Cache and a *pebble.FileCache; see database.go
	cache         *pagecache.Cache
	depths        depths.Table
	memory        *memtable.Budget
	slots         *compactions.Slots
	ballast       *ballast.File
	// ids numbers the lineages of all stores. Pages are cached under these numbers, and Pebble does the same for its
	// databases, so no store finds what another one has cached, not even an earlier one in the same directory.
	ids *atomic.Uint64
}

// maxOpenFiles returns the number of tables that stay open. Opening one costs about as much as reading a page from it,
// and an open one takes about 5 kB. Connections may use half of the process's file descriptors, so tables get a quarter.
func maxOpenFiles() int {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return 1000
	}
	return int(min(limit.Cur/4, 8192))
}

// acquire returns the resources for one more store.
func (sh *Shared) acquire(opt *Options) resources {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if sh.stores++; sh.stores > 1 {
		sh.depths = sh.depths.Another()
		sh.charge()
		return sh.resources
	}
	sh.resources = resources{
		blocks:  pebble.NewCache(opt.CacheBytes),
		files:   pebble.NewFileCache(runtime.GOMAXPROCS(0), pebble.FileCacheSize(maxOpenFiles())),
		cache:   pagecache.New(opt.PageCacheBytes),
		depths:  depths.New(opt.DepthBytes),
		memory:  memtable.NewBudget(opt.MemtableBytes, maxMemtables),
		slots:   compactions.NewSlots(compactions.Limit(opt.DiskBytes)),
		ballast: ballast.New(opt.FS, opt.Dir, opt.ReserveBytes, opt.Logger),
		ids:     new(atomic.Uint64),
	}
	return sh.resources
}

// release ends a store's use of the resources, and frees them after the last one.
func (sh *Shared) release() {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.stores--
	sh.charge()
	if sh.stores == 0 {
		sh.files.Unref()
		sh.blocks.Unref()
		sh.resources = resources{}
	}
}

// storeOverhead is the approximate memory usage of an idle store and its writer.
const storeOverhead = 1 << 20

// charge takes the overhead of all stores but one from the block cache, up to half of it. sh.mu must be held.
func (sh *Shared) charge() {
	if sh.refund != nil {
		sh.refund()
		sh.refund = nil
	}
	if blocks := sh.blocks.(*pebble.Cache); sh.stores > 1 {
		sh.refund = blocks.Reserve(min((sh.stores-1)*storeOverhead, int(blocks.MaxSize()/2)))
	}
}
