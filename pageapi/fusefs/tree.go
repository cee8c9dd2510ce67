//go:build linux

package fusefs

import (
	"cmp"
	"errors"
	"io/fs"
	"path"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

// forever is how long the kernel may keep names and attributes: nothing changes but through it.
const forever = 1 << 20 * time.Second

// tree answers the kernel for one mount point. It has a node for each inode that the kernel knows, and for no other: a
// directory with many relations costs nothing until they are used.
type tree struct {
	recent recentSegments

	fuse.RawFileSystem // answers all else with "not implemented", which the kernel remembers

	fs         *FS
	dir        *overlay.Dir
	server     *fuse.Server
	point      string
	tablespace pg.Oid // that is mounted here; the default one for the data directory
	keeper     Keeper // nil unless the tree can have kept files
	sweep      sweep
	handles    atomic.Int64 // open files and directories

	// mu is never held during I/O, since each request needs it.
	mu     sync.RWMutex
	nodes  map[uint64]*node
	files  map[*overlay.File]*node
	others map[string]*node // by path
	last   uint64
	lists  map[uint64][]overlay.Name // of open directories
}

// node is an inode. Its ID is never used again, because the kernel caches pages by it.
type node struct {
	id      uint64
	lookups uint64
	file    *overlay.File // of a regular file
	path    string        // of anything else
	opens   opens
	written atomic.Bool     // the file has changed since the Keeper has last stored it
	earlier *earlierSegment // nil for any other file

	admitting sync.Mutex
	writeback writeback
}

func newTree(f *FS, rootPath string, tablespace pg.Oid) *tree {
	root := &node{id: fuse.FUSE_ROOT_ID, path: rootPath, lookups: 1}
	var keeper Keeper
	if tablespace == pg.DefaultTablespace || tablespace == walTablespace {
		keeper = f.keeper
	}
	return &tree{
		keeper:        keeper,
		RawFileSystem: fuse.NewDefaultRawFileSystem(), fs: f, dir: f.dir, tablespace: tablespace, last: fuse.FUSE_ROOT_ID,
		nodes: map[uint64]*node{root.id: root}, files: map[*overlay.File]*node{}, others: map[string]*node{},
		lists: map[uint64][]overlay.Name{},
	}
}

// Init implements fuse.RawFileSystem.
func (t *tree) Init(s *fuse.Server) { t.server = s }

func (t *tree) String() string { return "everpage" }

func status(err error) fuse.Status {
	var errno syscall.Errno
	switch {
	case err == nil:
		return fuse.OK
	case errors.As(err, &errno):
		return fuse.Status(errno)
	case errors.Is(err, fs.ErrNotExist):
		return fuse.ENOENT
	case errors.Is(err, fs.ErrExist):
		return fuse.Status(syscall.EEXIST)
	case errors.Is(err, fs.ErrPermission):
		return fuse.EACCES
	}
	return fuse.EIO
}

func (t *tree) node(id uint64) *node {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.nodes[id]
}

// path returns the path of a node that is not a regular file.
func (t *tree) path(id uint64) string {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.nodes[id].path
}

// child is the path of a name in a directory.
func (t *tree) child(dir uint64, name string) string { return path.Join(t.path(dir), name) }

// Lookup implements fuse.RawFileSystem.
func (t *tree) Lookup(_ <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	p := t.child(h.NodeId, name)
	result := t.enter(p, out)
	if isMissing := result.Ok() && out.NodeId == 0; isMissing && t.segmentOf(p) != "" {
		if size := t.fs.wal.EarlierSize(name); size > 0 {
			return t.enterEarlier(name, size, out)
		}
	}
	return result
}

// enter gives the kernel the node of a path, or tells it to remember that there is none.
func (t *tree) enter(p string, out *fuse.EntryOut) fuse.Status {
	out.SetEntryTimeout(forever)
	st, f, err := t.dir.Lookup(p)
	if errors.Is(err, fs.ErrNotExist) {
		return fuse.OK // with node 0
	}
	if err != nil {
		return status(err)
	}
	n, isNew := t.acquire(p, f)
	if f != nil && !isNew { // a node holds a single reference
		t.dir.Release(f)
	}
	out.NodeId = n.id
	out.SetAttrTimeout(forever)
	t.describe(n, &st, &out.Attr)
	return fuse.OK
}

// acquire counts a lookup of the node of a regular file or, if that is nil, of a path.
func (t *tree) acquire(p string, f *overlay.File) (n *node, isNew bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n = cmp.Or(t.files[f], t.others[p]); n != nil {
		n.lookups++
		return n, false
	}
	t.last++
	n = &node{id: t.last, file: f, lookups: 1}
	t.nodes[n.id] = n
	if f != nil {
		t.files[f] = n
	} else {
		n.path = p
		t.others[p] = n
	}
	return n, true
}

// Forget implements fuse.RawFileSystem. The FUSE library reads no further request meanwhile, and releasing a deleted file
// waits for the disk. So that is done in the background.
func (t *tree) Forget(id, lookups uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.nodes[id]
	if n == nil || id == fuse.FUSE_ROOT_ID {
		return
	}
	n.lookups -= min(lookups, n.lookups)
	if n.lookups > 0 {
		return
	}
	delete(t.nodes, id)
	if t.others[n.path] == n {
		delete(t.others, n.path)
	}
	if n.file != nil {
		delete(t.files, n.file)
		t.fs.served.Go(func() { t.dir.Release(n.file) })
	}
}
