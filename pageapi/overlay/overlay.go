// Package overlay implements a data directory that is partly local and partly on page servers. It is laid out like
// PGDATA: a server's writes go to files with their usual names, which are sparse where pages are still remote. Once all
// pages are local, it is an ordinary data directory.
//
// Synced writes survive any crash; unsynced pages may individually revert. To ensure this, data is persisted before the
// metadata that refers to it. The metadata is in .everpage: the location of the remote pages (origin.json), the remote
// relations (relations), those that are obsolete (ends), and which pages are local (the log in pages). pg_control is also kept
// there while pages are missing, so that no server starts on the unmounted directory.
//
// An overlay with a limit also gives pages up again. An evicted page is stored as its difference to the nodes' page at
// the base (base.json), which moves forward with the server's checkpoints. See [Dir.Evict] and [Dir.Advance].
package overlay

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"everpage/cluster/link"
	"everpage/cluster/mountmode"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// Names below the overlay.
const (
	metaDir       = ".everpage"
	originFile    = metaDir + "/origin.json"
	usableFile    = metaDir + "/usable"
	baseFile      = metaDir + "/base.json"
	limitFile     = metaDir + "/limit"
	relationsFile = metaDir + "/relations"
	endsFile      = metaDir + "/ends"
	pagesDir      = metaDir + "/pages"
	controlFile   = metaDir + "/pg_control"
)

// Origin identifies where an overlay's remote pages come from.
type Origin struct {
	// Wait is the Options.Wait that a mount should use; nil: its default.
	Wait *time.Duration `json:"wait,omitempty"`

	Format    int         `json:"format"` // set by Create
	Servers   []string    `json:"servers"`
	Access    link.Access `json:"access,omitzero"`  // how to connect to the servers
	Source    string      `json:"source,omitempty"` // empty: the default source
	Branch    uint32      `json:"branch"`
	LSN       pg.LSN      `json:"lsn"`
	Major     pg.Major    `json:"major"`
	Checksums bool        `json:"checksums"`
	HintBits  bool        `json:"hint_bits,omitempty"` // pages are to be read through a datadir.Hinter

	// The remaining fields require format 2.

	// Limit is the disk space that the overlay should stay within; 0: it never evicts. SetLimit overrides it.
	Limit int64 `json:"limit,omitempty"`
	// Tablespaces are the locations of those that are links. Create sets them.
	Tablespaces map[pg.Oid]string `json:"tablespaces,omitempty"`
	// Fingerprint is that of the first Base.
	Fingerprint json.RawMessage `json:"fingerprint,omitempty"`
	// Registration is set if the mount retains its own pages in the cluster.
	Registration *Registration `json:"registration,omitempty"`
}

// Registration describes a mount to the cluster, as in pageapi.Mount. This package only stores it.
type Registration struct {
	ID     string `json:"id"`
	Holder string `json:"holder"`
	Role   string `json:"role"`
	// MaxWAL is the disk space that the server's configuration lets its WAL take.
	MaxWAL int64 `json:"max_wal"`
	mountmode.Stored
}

// The format versions. Open converts the earlier ones.
const (
	firstFormat    = 1
	evictionFormat = 2
	columnsFormat  = 3 // see headerColumns
	logFormat      = 4 // see metaLog
)

// ReadOrigin reads the origin of an overlay.
func ReadOrigin(dir string) (o Origin, err error) {
	b, err := os.ReadFile(path.Join(dir, originFile))
	if errors.Is(err, fs.ErrNotExist) {
		return o, fmt.Errorf("%s is not an overlay, or its creation has not finished: %s is missing", dir, originFile)
	}
	if err != nil {
		return o, err
	}
	if err := json.Unmarshal(b, &o); err != nil {
		return o, fmt.Errorf("%s: %w", path.Join(dir, originFile), err)
	}
	if o.Format < firstFormat || o.Format > logFormat {
		return o, fmt.Errorf("%s has format version %d, but this release supports versions %d to %d", dir, o.Format, firstFormat, logFormat)
	}
	return o, nil
}

// Complete reports whether all pages of an overlay are local, so that a server can start on the directory itself.
func Complete(dir string) bool {
	_, err := os.Stat(path.Join(dir, datadir.ControlPath))
	return err == nil
}

// Options configures [Open].
type Options struct {
	UID, GID int           // owner of new relation files
	Wait     time.Duration // timeout for fetching a page; 0 means none
	Log      *slog.Logger  // receives page read errors
	Remote   Remote        // required if the overlay has a limit
	// DropHints lets eviction discard the hint bits that the server has set, instead of storing them as differences.
	DropHints bool
	// Cache is where the kernel buffers the writes to a disposable overlay; nil: it does not.
	Cache KernelCache
}

// Dir is an open overlay. Paths are slash-separated and relative to its root, ".". A Dir is safe for concurrent use,
// but only one process may open an overlay.
type Dir struct {
	disk    disk
	spaces  *splitDisk // the same, by tablespace
	meter   *meter
	log     *metaLog
	lock    *os.File // nil in tests
	created times    // of the overlay
	workers int      // files or requests that a background task has under way
	origin  Origin
	rels    relations
	pages   datadir.BlockReader
	o       Options

	ctx    context.Context // of page reads
	cancel context.CancelFunc

	intact context.Context // ends with the first failed fsync
	fail   context.CancelCauseFunc

	opened     opened
	cache      cache
	counters   counters
	sharesWAL  atomic.Bool
	misses     *misses
	mismatches mismatches
	unreadable unreadable
	reserve    reserve
	watch      serverWatch
	hydrating  atomic.Bool
	unsaved    segmentSet // includes all files whose page maps have changed
	resident   segmentSet // includes all files with pages that might be evicted

	// evicting is held while pages are evicted, the base moves, or a relation's file is renamed.
	evicting    sync.Mutex
	baseUnknown error // see storeBase
	base        atomic.Pointer[Base]
	sizes       Sizes  // beyond which no page is read at the base; nil until the base has moved
	futileAt    pg.LSN // the base at which a sweep has last freed nothing
	// readBase is where pages are read. It is ahead of base while reads at the old base are still under way.
	readBase    atomic.Pointer[Base]
	fetches     fetches
	readAheads  readAheads
	remoteReads atomic.Int32 // calls of readRemote that are under way

	mu          sync.Mutex // before that of a File
	files       map[string]*File
	linked      map[inodeID]*File          // those with several names
	unloaded    map[segment]pg.BlockNumber // the number of remote pages that a File had when it was last dropped
	originLocks []file                     // on the files that have replaced the one of lock
	ends        *ends
	leftover    map[string]segment // were removed, but for their files; by path
	hidden      atomic.Bool        // pg_control is in the folder that only this package knows
}

// Open opens an overlay that fetches remote pages from pages.
func Open(dir string, pages datadir.BlockReader, o Options) (*Dir, error) {
	origin, err := ReadOrigin(dir)
	if err != nil {
		return nil, err
	}
	if origin.Limit > 0 && o.Remote == nil {
		return nil, fmt.Errorf("%s evicts pages, which requires Options.Remote", dir)
	}
	lock, err := lockOverlay(dir)
	if err != nil {
		return nil, err
	}
	disk, err := openOwned(dir, o.UID)
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	d, err := open(disk, origin, pages, o)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", dir, err), lock.Close())
	}
	d.lock, d.cache.skip = lock, startupBytes
	return d, nil
}

// lockOverlay excludes other processes until the file is closed.
func lockOverlay(dir string) (*os.File, error) {
	lock, err := os.Open(path.Join(dir, originFile))
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(fmt.Errorf("%s is in use by another process: %w", dir, err), lock.Close())
	}
	return lock, nil
}

// CheckClosed fails if a process has the overlay open.
func CheckClosed(dir string) error {
	lock, err := lockOverlay(dir)
	if err != nil {
		return ignoreMissing(err)
	}
	return lock.Close()
}

// backgroundWorkers hides the latency of the nodes and of fsync.
const backgroundWorkers = 8

func open(main disk, origin Origin, pages datadir.BlockReader, o Options) (*Dir, error) {
	spaces, err := openTablespaces(main, origin.Tablespaces, o.UID)
	if err != nil {
		return nil, err
	}
	d := &Dir{
		disk: spaces, spaces: spaces, meter: newMeter(spaces), origin: origin, pages: pages, o: o, workers: backgroundWorkers,
		files: map[string]*File{}, linked: map[inodeID]*File{}, unloaded: map[segment]pg.BlockNumber{},
		leftover: map[string]segment{},
	}
	d.reserve.disk = main
	if origin.Limit > 0 {
		d.disk = reservingDisk{d.meter, &d.reserve}
	}
	if d.o.Log == nil {
		d.o.Log = slog.New(slog.DiscardHandler)
	}
	d.cache = cache{disk: main, offered: spaceCheckAfter, capacity: math.MaxInt64}
	d.misses = newMisses()
	d.ctx, d.cancel = context.WithCancel(context.Background())
	d.intact, d.fail = context.WithCancelCause(context.Background())
	if !origin.Mode().Syncs() {
		if err := unseal(main); err != nil {
			return nil, errors.Join(err, d.release())
		}
		d.meter.disk = volatileDisk{spaces, d.fail}
	}
	if err := d.load(); err != nil {
		return nil, errors.Join(err, d.release())
	}
	return d, nil
}

func (d *Dir) loadRelations() error {
	b, err := readFile(d.disk, relationsFile)
	if err != nil {
		return err
	}
	st, err := d.disk.lstat(relationsFile) // it is written once
	if err != nil {
		return err
	}
	rels, err := decodeRelations(d.origin.Major, b)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.created = timesOf(&st)
	d.rels.list = rels.list
	return err
}

func (d *Dir) load() (err error) {
	d.rels.major = d.origin.Major
	if err := d.loadRelations(); err != nil {
		return err
	}
	base, err := readBase(d.disk, d.origin)
	if err != nil {
		return err
	}
	d.base.Store(&base)
	d.readBase.Store(&base)
	if d.ends, err = openEnds(d.disk, endsFile, d.fail); err != nil {
		return err
	}
	if base.LSN != d.origin.LSN { // a process that was killed may not have synced its name
		if err := d.disk.syncDir(metaDir); err != nil {
			return err
		}
	}
	if err := d.openLog(); err != nil {
		return err
	}
	for s, kind := range d.ends.of {
		switch kind {
		case removed:
			d.leftover[d.rels.path(s)] = s
		case whole:
			if err := d.dropMap(s); err != nil {
				return err
			}
		}
	}
	if err := d.findControl(); err != nil {
		return err
	}
	if err := d.loadMismatches(); err != nil {
		return err
	}
	if d.evicts() {
		if err := makeRoom(d.reserve.disk); err != nil {
			return err
		}
		if _, err := d.Used(); err != nil {
			return err
		}
	}
	return d.settle()
}

// findControl decides where pg_control is. Only hydration may put it in its place, since that declares the overlay complete.
// So if a tool has deleted it, the next one is hidden as well.
func (d *Dir) findControl() error {
	_, hiddenErr := d.disk.lstat(controlFile)
	_, placedErr := d.disk.lstat(datadir.ControlPath)
	d.hidden.Store(hiddenErr == nil || placedErr != nil)
	return errors.Join(ignoreMissing(hiddenErr), ignoreMissing(placedErr))
}

// Intact returns a context that ends when an fsync has failed, or a write was lost. Some files cannot be synced from then on,
// until the overlay is opened again.
func (d *Dir) Intact() context.Context { return d.intact }

// Close persists in-memory state and closes the overlay. No File may be in use.
func (d *Dir) Close() error {
	var errs []error
	for _, f := range d.loadedFiles() {
		errs = append(errs, f.tryCompleteHead())
	}
	d.cancel()
	for _, f := range d.loadedFiles() {
		errs = append(errs, f.syncAll(true))
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	err := errors.Join(errors.Join(errs...), d.settle())
	if err == nil && !d.Mode().Syncs() && d.intact.Err() == nil {
		err = replaceFile(d.disk, stateFile, closedState)
	}
	return errors.Join(err, d.release())
}

func (d *Dir) release() error {
	d.cancel()
	d.cache.close()
	var errs []error
	if d.ends != nil {
		errs = append(errs, d.ends.file.Close())
	}
	if d.log != nil {
		errs = append(errs, d.log.close())
	}
	if d.lock != nil {
		errs = append(errs, d.lock.Close())
	}
	for _, lock := range d.originLocks {
		errs = append(errs, lock.Close())
	}
	return errors.Join(append(errs, d.disk.close())...)
}

// settle makes the log of ends durable, and then removes the files that it says are removed. d.mu is held.
func (d *Dir) settle() error {
	if err := d.ends.sync(); err != nil {
		return err
	}
	for p, s := range d.leftover {
		if err := d.disk.remove(p); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := d.dropMap(s); err != nil {
			return err
		}
		delete(d.leftover, p)
	}
	return nil
}

// dropMap removes the map of a file that does not need it any more.
func (d *Dir) dropMap(s segment) error {
	delete(d.unloaded, s)
	return d.log.drop(s)
}

// lives reports whether a path names a file that may have remote pages, and how many of its blocks are the origin's.
func (d *Dir) lives(p string) (s segment, blocks pg.BlockNumber, ok bool) {
	s, ok = d.rels.segmentOf(p)
	if !ok {
		return s, 0, false
	}
	if kind, ended := d.ends.of[s]; ended {
		return s, 0, kind == mapped
	}
	blocks, ok = d.rels.blocks(s)
	return s, blocks, ok
}

// place is where the overlay has the file of a path.
func (d *Dir) place(p string) string {
	if d.hidden.Load() && p == datadir.ControlPath {
		return controlFile
	}
	return p
}

func syncParent(d disk, name string) error { return d.syncDir(path.Dir(name)) }
