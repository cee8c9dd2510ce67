// Package overlay implements a data directory that is partly local and partly on page servers. It is laid out like
// PGDATA: a server's writes go to files with their usual names, which are sparse where pages are still remote. Once all
// pages are local, it is an ordinary data directory.
//
// Synced writes survive any crash; unsynced pages may individually revert. To ensure this, data is persisted before the
// metadata that refers to it. The metadata is in .everpage: the location of the remote pages (origin.json), the remote
// relations (relations), those that are obsolete (ends), and which pages are local (pages). pg_control is also kept
// there while pages are missing, so that no server starts on the unmounted directory.
package overlay

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"everpage/cluster/link"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// Names below the overlay.
const (
	metaDir       = ".everpage"
	originFile    = metaDir + "/origin.json"
	relationsFile = metaDir + "/relations"
	endsFile      = metaDir + "/ends"
	pagesDir      = metaDir + "/pages"
	controlFile   = metaDir + "/pg_control"
)

// Origin identifies where an overlay's remote pages come from.
type Origin struct {
	// Wait is the Options.Wait that a mount should use; nil: its default.
	Wait *time.Duration `json:"wait,omitempty"`

	Format    int         `json:"format"` // set by Begin
	Servers   []string    `json:"servers"`
	Access    link.Access `json:"access,omitzero"`  // how to connect to the servers
	Source    string      `json:"source,omitempty"` // empty: the default source
	Branch    uint32      `json:"branch"`
	LSN       pg.LSN      `json:"lsn"`
	Major     pg.Major    `json:"major"`
	Checksums bool        `json:"checksums"`
	HintBits  bool        `json:"hint_bits,omitempty"` // pages are to be read through a datadir.Hinter
}

const format = 1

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
	if o.Format != format {
		return o, fmt.Errorf("%s has format version %d, but this release supports version %d", dir, o.Format, format)
	}
	return o, nil
}

// Complete reports whether all pages of an overlay are local, so that a server can start on the directory itself.
func Complete(dir string) bool {
	_, err := os.Stat(path.Join(dir, datadir.ControlPath))
	return err == nil
}

// Create writes a tree without its relation pages. dir must be absent or empty. The caller must sync the overlay before
// it is relied on. owner is as in datadir.WriteOptions.
func Create(ctx context.Context, t *datadir.Tree, from Origin, dir string, owner *datadir.Owner) error {
	if err := Begin(ctx, t, from, dir, owner); err != nil {
		return err
	}
	return Finish(ctx, t, dir, owner)
}

// Begin returns the first half of Create: it writes the configuration, pg_control and the origin.
func Begin(ctx context.Context, t *datadir.Tree, from Origin, dir string, owner *datadir.Owner) error {
	part, control := t.Head()
	if err := datadir.Write(ctx, part, dir, datadir.WriteOptions{Owner: owner, Unsynced: true}); err != nil {
		return err
	}
	content := make([]byte, control.Size)
	if _, err := control.ReadAt(ctx, content, 0); err != nil {
		return err
	}
	from.Format, from.LSN, from.Major, from.Checksums = format, t.At, t.Major, t.Checksums
	origin, err := json.MarshalIndent(from, "", "  ")
	if err != nil {
		return err
	}
	disk, err := openDisk(dir)
	if err != nil {
		return err
	}
	return errors.Join(writeMeta(unsyncedDisk{disk}, content, origin, owner), disk.close())
}

// writeMeta writes the folder of a new overlay, but for the list of relations. What ReadOrigin reads comes last.
func writeMeta(d disk, control, origin []byte, owner *datadir.Owner) error {
	if err := errors.Join(d.mkdir(metaDir, 0o700), d.mkdir(pagesDir, 0o700), d.syncDir("."), replaceFile(d, endsFile, nil), replaceFile(d, controlFile, control)); err != nil {
		return err
	}
	if owner != nil { // the server reads it, and finds it in its place once all pages are local
		if err := d.chown(controlFile, owner.UID, owner.GID); err != nil {
			return err
		}
	}
	return replaceFile(d, originFile, origin)
}

// Finish returns the second half of Create: it writes the other files, and last the list of relations.
func Finish(ctx context.Context, t *datadir.Tree, dir string, owner *datadir.Owner) error {
	if err := datadir.Write(ctx, t.Rest(), dir, datadir.WriteOptions{Owner: owner, Unsynced: true}); err != nil {
		return err
	}
	disk, err := openDisk(dir)
	if err != nil {
		return err
	}
	rels := relations{t.Major, t.Forks}
	return errors.Join(replaceFile(unsyncedDisk{disk}, relationsFile, rels.encode()), disk.close())
}

// Options configures [Open].
type Options struct {
	UID, GID int           // owner of new relation files
	Wait     time.Duration // timeout for fetching a page; 0 means none
	Log      *slog.Logger  // receives page read errors
	// Begun defers reading the list of relations to AwaitFinished. It exists for compatibility with earlier releases.
	Begun bool
}

// Dir is an open overlay. Paths are slash-separated and relative to its root, ".". A Dir is safe for concurrent use,
// but only one process may open an overlay.
type Dir struct {
	disk   disk
	lock   *os.File // nil in tests
	origin Origin
	rels   relations
	pages  datadir.BlockReader
	o      Options

	ctx    context.Context // of page reads
	cancel context.CancelFunc

	opened opened
	kept   kept

	mu       sync.Mutex // before that of a File
	files    map[string]*File
	ends     *ends
	saved    map[segment]bool   // have a map on disk
	leftover map[string]segment // were removed, but for their files; by path
	hidden   atomic.Bool        // pg_control is in the folder that only this package knows
}

// Open opens an overlay that fetches remote pages from pages.
func Open(dir string, pages datadir.BlockReader, o Options) (*Dir, error) {
	origin, err := ReadOrigin(dir)
	if err != nil {
		return nil, err
	}
	lock, err := os.Open(path.Join(dir, originFile))
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(fmt.Errorf("%s is in use by another process: %w", dir, err), lock.Close())
	}
	disk, err := openDisk(dir)
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	d, err := open(disk, origin, pages, o)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", dir, err), lock.Close())
	}
	d.lock, d.kept.skip = lock, keptAfter
	return d, nil
}

func open(disk disk, origin Origin, pages datadir.BlockReader, o Options) (*Dir, error) {
	d := &Dir{disk: disk, origin: origin, pages: pages, o: o, files: map[string]*File{}, saved: map[segment]bool{}, leftover: map[string]segment{}}
	if d.o.Log == nil {
		d.o.Log = slog.New(slog.DiscardHandler)
	}
	d.kept = kept{disk: disk, added: keptLookAfter}
	d.ctx, d.cancel = context.WithCancel(context.Background())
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
	rels, err := decodeRelations(d.origin.Major, b)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.rels.list = rels.list
	return err
}

func (d *Dir) load() (err error) {
	d.rels.major = d.origin.Major
	if !d.o.Begun {
		if err := d.loadRelations(); err != nil {
			return err
		}
	}
	if d.ends, err = openEnds(d.disk, endsFile); err != nil {
		return err
	}
	maps, err := d.disk.readDir(pagesDir)
	if err != nil {
		return err
	}
	for _, m := range maps {
		if s, ok := parseMapName(m.Name); ok {
			d.saved[s] = true
		}
	}
	for s, kind := range d.ends.of {
		if kind == removed {
			d.leftover[d.rels.path(s)] = s
		} else if err := d.dropMap(s); err != nil {
			return err
		}
	}
	switch _, err = d.disk.lstat(controlFile); {
	case err == nil:
		d.hidden.Store(true)
	case !errors.Is(err, fs.ErrNotExist):
		return err
	}
	return d.settle()
}

// Close persists in-memory state and closes the overlay. No File may be in use.
func (d *Dir) Close() error {
	d.cancel()
	d.mu.Lock()
	files := make([]*File, 0, len(d.files))
	for _, f := range d.files {
		files = append(files, f)
	}
	d.mu.Unlock()
	var errs []error
	for _, f := range files {
		errs = append(errs, f.Sync(true))
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	errs = append(errs, d.settle(), d.release())
	return errors.Join(errs...)
}

func (d *Dir) release() error {
	d.cancel()
	d.kept.close()
	var errs []error
	if d.ends != nil {
		errs = append(errs, d.ends.file.Close())
	}
	if d.lock != nil {
		errs = append(errs, d.lock.Close())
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
	if !d.saved[s] {
		return nil
	}
	delete(d.saved, s)
	return d.disk.remove(mapName(s))
}

// lives tells whether a path is a file of the page servers that still counts.
func (d *Dir) lives(p string) (s segment, blocks pg.BlockNumber, ok bool) {
	if s, blocks, ok = d.rels.find(p); ok {
		_, over := d.ends.of[s]
		ok = !over
	}
	return s, blocks, ok
}

// place is where the overlay has the file of a path.
func (d *Dir) place(p string) string {
	if d.hidden.Load() && p == datadir.ControlPath {
		return controlFile
	}
	return p
}

// read reads pages of a file from the page servers. Who asks may not cancel it: a signal to a server's process would do so.
func (d *Dir) read(s segment, first pg.BlockNumber, dst []byte) error {
	ctx := d.ctx
	if d.o.Wait > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, d.o.Wait)
		defer cancel()
	}
	err := datadir.ReadPages(ctx, d.pages, s.RelFork, s.first()+first, d.origin.LSN, d.origin.Checksums, dst)
	if err != nil {
		d.o.Log.Error("could not read page", "file", d.rels.path(s), "block", s.first()+first, "blocks", len(dst)/pg.BlockSize, "lsn", d.origin.LSN, "error", err)
		return &fs.PathError{Op: "read", Path: d.rels.path(s), Err: syscall.EIO}
	}
	return nil
}

// reread is read for pages that may be asked for again. The file has so many blocks at the page servers.
func (d *Dir) reread(s segment, blocks, first pg.BlockNumber, dst []byte) error {
	for end := first + pagesOf(int64(len(dst))); first < end; {
		r, n := d.kept.stretch(s, first, end)
		part := dst[:int(n)*pg.BlockSize]
		if r == nil || !r.read(first, part) {
			if err := d.read(s, first, part); err != nil {
				return err
			}
			d.kept.add(s, blocks, first, part)
		}
		first, dst = first+n, dst[len(part):]
	}
	return nil
}

// mapName is where the map of a file's pages is.
func mapName(s segment) string {
	return fmt.Sprintf("%s/%d.%d.%d.%d.%d", pagesDir, s.Spc, s.DB, s.Rel, s.Fork, s.number)
}

func parseMapName(name string) (s segment, ok bool) {
	parts := strings.Split(name, ".")
	if len(parts) != 5 {
		return s, false
	}
	var n [5]uint32
	for i, p := range parts {
		v, err := strconv.ParseUint(p, 10, 32)
		if err != nil {
			return s, false
		}
		n[i] = uint32(v)
	}
	return segment{pg.RelFork{RelFileLocator: pg.RelFileLocator{Spc: n[0], DB: n[1], Rel: n[2]}, Fork: pg.ForkNumber(n[3])}, n[4]}, true
}

func syncParent(d disk, name string) error { return d.syncDir(path.Dir(name)) }
