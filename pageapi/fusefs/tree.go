//go:build linux

package fusefs

import (
	"errors"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

// walDir is a link to the overlay's own directory: the WAL is written at the disk's speed.
const walDir = "pg_wal"

// forever is how long the kernel may keep names and attributes: nothing changes but through it.
const forever = 1 << 20 * time.Second

// tree answers the kernel. It has a node for every name that the kernel knows, and for no other: a directory with many relations costs nothing until they are used.
type tree struct {
	fuse.RawFileSystem // answers all else with "not implemented", which the kernel keeps in mind
	dir                *overlay.Dir
	server             *fuse.Server
	wal                string   // where pg_wal leads
	tablespace         pg.Oid   // that is mounted here; the default one for the data directory
	throttle           Throttle // may be nil
	space              space
	sweep              sweep

	mu    sync.RWMutex
	nodes map[uint64]*node
	names map[string]*node
	last  uint64
	lists map[uint64][]overlay.Name // of open directories
}

// node is a name's inode. Its number is never used again: the kernel keeps pages by it.
type node struct {
	id      uint64
	path    string
	lookups uint64
	file    *overlay.File // of a regular file
}

func newTree(d *overlay.Dir, rootPath string, tablespace pg.Oid) *tree {
	root := &node{id: fuse.FUSE_ROOT_ID, path: rootPath, lookups: 1}
	return &tree{RawFileSystem: fuse.NewDefaultRawFileSystem(), dir: d, tablespace: tablespace, last: fuse.FUSE_ROOT_ID,
		nodes: map[uint64]*node{root.id: root}, names: map[string]*node{}, lists: map[uint64][]overlay.Name{}, space: space{over: make(chan struct{}, 1)}}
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

func (t *tree) path(id uint64) string {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.nodes[id].path
}

// child is the path of a name in a directory.
func (t *tree) child(dir uint64, name string) string { return path.Join(t.path(dir), name) }

// Lookup implements fuse.RawFileSystem.
func (t *tree) Lookup(_ <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	return t.enter(t.child(h.NodeId, name), out)
}

// enter gives the kernel the node of a path, or tells it to remember that there is none.
func (t *tree) enter(p string, out *fuse.EntryOut) fuse.Status {
	t.mu.Lock()
	defer t.mu.Unlock()
	out.SetEntryTimeout(forever)
	n := t.names[p]
	if n == nil {
		_, f, err := t.dir.Lookup(p)
		if errors.Is(err, fs.ErrNotExist) {
			return fuse.OK // with node 0
		}
		if err != nil {
			return status(err)
		}
		n = t.add(p, f)
	}
	if err := t.attributes(n, p, &out.Attr); err != nil {
		if n.lookups == 0 {
			t.drop(n)
		}
		return status(err)
	}
	n.lookups++
	out.NodeId = n.id
	out.SetAttrTimeout(forever)
	return fuse.OK
}

func (t *tree) add(p string, f *overlay.File) *node {
	t.last++
	n := &node{id: t.last, path: p, file: f}
	t.nodes[n.id], t.names[p] = n, n
	return n
}

func (t *tree) drop(n *node) {
	delete(t.nodes, n.id)
	if t.names[n.path] == n {
		delete(t.names, n.path)
	}
	if n.file != nil {
		t.dir.Release(n.file)
	}
}

// Forget implements fuse.RawFileSystem.
func (t *tree) Forget(id, lookups uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.nodes[id]
	if n == nil || id == fuse.FUSE_ROOT_ID {
		return
	}
	if n.lookups -= min(lookups, n.lookups); n.lookups == 0 {
		t.drop(n)
	}
}

// attributes fills in those of a node, whose path is p.
func (t *tree) attributes(n *node, p string, out *fuse.Attr) error {
	var st syscall.Stat_t
	var err error
	if n.file != nil {
		st, err = n.file.Stat()
	} else {
		st, err = t.dir.Lstat(p)
	}
	if p == walDir {
		st.Mode, st.Size = syscall.S_IFLNK|0o777, int64(len(t.wal))
	}
	out.FromStat(&st)
	out.Ino = n.id
	return err
}

// GetAttr implements fuse.RawFileSystem.
func (t *tree) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	if t.refuses(in) {
		return fuse.Status(syscall.ENOSPC)
	}
	return t.getAttr(t.node(in.NodeId), out)
}

func (t *tree) getAttr(n *node, out *fuse.AttrOut) fuse.Status {
	out.SetTimeout(forever)
	return status(t.attributes(n, t.path(n.id), &out.Attr))
}

// SetAttr implements fuse.RawFileSystem.
func (t *tree) SetAttr(_ <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	n := t.node(in.NodeId)
	if size, ok := in.GetSize(); ok {
		if err := n.file.Truncate(int64(size)); err != nil {
			return status(err)
		}
	}
	chmod, chown := func(mode uint32) error { return t.dir.Chmod(t.path(n.id), mode) }, func(uid, gid int) error { return t.dir.Chown(t.path(n.id), uid, gid) }
	if n.file != nil {
		chmod, chown = n.file.Chmod, n.file.Chown
	}
	if mode, ok := in.GetMode(); ok {
		if err := chmod(mode); err != nil {
			return status(err)
		}
	}
	uid, gid := -1, -1
	if id, ok := in.GetUID(); ok {
		uid = int(id)
	}
	if id, ok := in.GetGID(); ok {
		gid = int(id)
	}
	if uid >= 0 || gid >= 0 {
		if err := chown(uid, gid); err != nil {
			return status(err)
		}
	}
	return t.getAttr(n, out) // the kernel keeps times by itself; nobody needs them after a crash
}

// made answers a request that made something.
func (t *tree) made(err error, p string, out *fuse.EntryOut) fuse.Status {
	if err != nil {
		return status(err)
	}
	return t.enter(p, out)
}

// Mkdir implements fuse.RawFileSystem.
func (t *tree) Mkdir(_ <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	p := t.child(in.NodeId, name)
	return t.made(t.dir.Mkdir(p, in.Mode, int(in.Uid), int(in.Gid)), p, out)
}

// Symlink implements fuse.RawFileSystem.
func (t *tree) Symlink(_ <-chan struct{}, h *fuse.InHeader, target, name string, out *fuse.EntryOut) fuse.Status {
	p := t.child(h.NodeId, name)
	return t.made(t.dir.Symlink(target, p, int(h.Uid), int(h.Gid)), p, out)
}

// Link implements fuse.RawFileSystem. PostgreSQL makes hard links in pg_wal only, which is not here.
func (t *tree) Link(<-chan struct{}, *fuse.LinkIn, string, *fuse.EntryOut) fuse.Status {
	return fuse.EPERM
}

// Readlink implements fuse.RawFileSystem.
func (t *tree) Readlink(cancel <-chan struct{}, h *fuse.InHeader) ([]byte, fuse.Status) {
	p := t.path(h.NodeId)
	if p == walDir {
		if t.throttle != nil {
			t.throttle.OpenWAL(cancel, h.Pid)
		}
		return []byte(t.wal), fuse.OK
	}
	target, err := t.dir.Readlink(p)
	return []byte(target), status(err)
}

// Unlink implements fuse.RawFileSystem.
func (t *tree) Unlink(_ <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return t.remove(t.child(h.NodeId, name), t.dir.Remove)
}

// Rmdir implements fuse.RawFileSystem.
func (t *tree) Rmdir(_ <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return t.remove(t.child(h.NodeId, name), t.dir.Rmdir)
}

func (t *tree) remove(p string, remove func(string) error) fuse.Status {
	if p == walDir {
		return fuse.EPERM
	}
	if err := remove(p); err != nil {
		return status(err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.names, p) // the node lives until the kernel forgets it
	return fuse.OK
}

// Rename implements fuse.RawFileSystem.
func (t *tree) Rename(_ <-chan struct{}, in *fuse.RenameIn, oldName, newName string) fuse.Status {
	from, to := t.child(in.NodeId, oldName), t.child(in.Newdir, newName)
	if in.Flags&^unix.RENAME_NOREPLACE != 0 {
		return fuse.EINVAL
	}
	if from == walDir || to == walDir {
		return fuse.EPERM
	}
	if err := t.dir.Rename(from, to, in.Flags&unix.RENAME_NOREPLACE == 0); err != nil {
		return status(err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.names, to)
	var moved []*node
	for p, n := range t.names {
		if p == from || strings.HasPrefix(p, from+"/") {
			delete(t.names, p)
			moved = append(moved, n)
		}
	}
	for _, n := range moved {
		n.path = to + strings.TrimPrefix(n.path, from)
		t.names[n.path] = n
	}
	return fuse.OK
}

// Create implements fuse.RawFileSystem.
func (t *tree) Create(_ <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	p := t.child(in.NodeId, name)
	f, err := t.dir.Create(p, in.Mode, int(in.Uid), int(in.Gid))
	if err != nil {
		return status(err)
	}
	t.mu.Lock()
	t.add(p, f)
	t.mu.Unlock()
	t.sweep.created(p, in.Pid)
	out.OpenFlags = fuse.FOPEN_KEEP_CACHE
	return t.enter(p, &out.EntryOut)
}

// Open implements fuse.RawFileSystem. Told that it is not, the kernel opens and closes files by itself from then on: a recovering server does so with every one.
func (t *tree) Open(<-chan struct{}, *fuse.OpenIn, *fuse.OpenOut) fuse.Status { return fuse.ENOSYS }

// Flush implements fuse.RawFileSystem. The kernel need not tell that a file is closed: it has handed over what was written by then.
func (t *tree) Flush(<-chan struct{}, *fuse.FlushIn) fuse.Status { return fuse.ENOSYS }

// Read implements fuse.RawFileSystem.
func (t *tree) Read(_ <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	n, err := t.node(in.NodeId).file.ReadAt(buf, int64(in.Offset))
	if err != nil && err != io.EOF {
		return nil, status(err)
	}
	return fuse.ReadResultData(buf[:n]), fuse.OK
}

// Write implements fuse.RawFileSystem.
func (t *tree) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	defer t.wrote()
	t.admit(in.NodeId, len(data))
	n, err := t.node(in.NodeId).file.WriteAt(data, int64(in.Offset))
	return uint32(n), status(err)
}

// admit returns when a file may take so many more bytes.
func (t *tree) admit(id uint64, bytes int) {
	if t.throttle != nil {
		t.throttle.Write(bytes, bulky(t.path(id)))
	}
}

// Writev implements fuse.RawFileSystem: a large request comes in parts, whose bounds are not those of pages.
func (t *tree) Writev(cancel <-chan struct{}, in *fuse.WriteIn, data [][]byte) (uint32, fuse.Status) {
	if len(data) == 1 {
		return t.Write(cancel, in, data[0])
	}
	return t.Write(cancel, in, slices.Concat(data...))
}

// Fsync implements fuse.RawFileSystem.
func (t *tree) Fsync(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	if t.path(in.NodeId) == pidFile { // a server syncs it six times at its start, though it means nothing after a power loss
		t.sweep.end()
		return fuse.OK
	}
	return status(t.node(in.NodeId).file.Sync(in.FsyncFlags&1 != 0))
}

// Fallocate implements fuse.RawFileSystem.
func (t *tree) Fallocate(_ <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	if in.Mode&^unix.FALLOC_FL_KEEP_SIZE != 0 {
		return fuse.Status(syscall.EOPNOTSUPP)
	}
	t.admit(in.NodeId, int(in.Length))
	if !t.look(in.Length) {
		return fuse.Status(syscall.ENOSPC)
	}
	return status(t.node(in.NodeId).file.Allocate(int64(in.Offset), int64(in.Length), in.Mode != 0))
}

// OpenDir implements fuse.RawFileSystem.
func (t *tree) OpenDir(_ <-chan struct{}, _ *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.last++ // as good as any number
	out.Fh = t.last
	return fuse.OK
}

// ReadDir implements fuse.RawFileSystem. An open directory is listed as it is when it is read from its start.
func (t *tree) ReadDir(_ <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	t.mu.RLock()
	list := t.lists[in.Fh]
	t.mu.RUnlock()
	if in.Offset == 0 {
		p := t.path(in.NodeId)
		names, err := t.dir.List(p, !t.sweep.by(in.Pid))
		if err != nil {
			return status(err)
		}
		list = append([]overlay.Name{{Name: ".", Mode: syscall.S_IFDIR}, {Name: "..", Mode: syscall.S_IFDIR}}, names...)
		for i := range list {
			if p == "." && list[i].Name == walDir {
				list[i].Mode = syscall.S_IFLNK
			}
		}
		t.mu.Lock()
		t.lists[in.Fh] = list
		t.mu.Unlock()
	}
	for i := int(in.Offset); i < len(list); i++ {
		if !out.AddDirEntry(fuse.DirEntry{Name: list[i].Name, Mode: list[i].Mode, Off: uint64(i + 1)}) {
			break
		}
	}
	return fuse.OK
}

// ReleaseDir implements fuse.RawFileSystem.
func (t *tree) ReleaseDir(in *fuse.ReleaseIn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.lists, in.Fh)
}

// FsyncDir implements fuse.RawFileSystem.
func (t *tree) FsyncDir(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	return status(t.dir.SyncDir(t.path(in.NodeId)))
}

// StatFs implements fuse.RawFileSystem.
func (t *tree) StatFs(_ <-chan struct{}, _ *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	st, err := t.dir.StatfsOf(t.tablespace)
	out.FromStatfsT(&st)
	return status(err)
}
