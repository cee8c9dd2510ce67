//go:build linux

package fusefs

import (
	"strings"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"everpage/pageapi/overlay"
)

// made answers a request that made something.
func (t *tree) made(err error, p string, out *fuse.EntryOut) fuse.Status {
	if err != nil {
		return status(err)
	}
	return t.enter(p, out)
}

// creation describes something that a request creates.
type creation struct {
	path      string
	uid, gid  int
	inherited uint32 // the parent's set-group-ID bit, which passes on its group
}

func (t *tree) creationOf(h *fuse.InHeader, name string) creation {
	c := creation{path: t.child(h.NodeId, name), uid: int(h.Uid), gid: int(h.Gid)}
	if parent, err := t.dir.Lstat(t.path(h.NodeId)); err == nil && parent.Mode&syscall.S_ISGID != 0 {
		c.gid, c.inherited = int(parent.Gid), syscall.S_ISGID
	}
	return c
}

// Create implements fuse.RawFileSystem.
func (t *tree) Create(_ <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	c := t.creationOf(&in.InHeader, name)
	if segment := t.segmentOf(c.path); segment != "" {
		if result := t.openSegment(in.Pid, in.Flags, segment); !result.Ok() {
			return result
		}
	}
	if result := t.createFile(c, in.Mode, &out.EntryOut); !result.Ok() {
		return result
	}
	t.node(out.NodeId).written.Store(true)
	t.noteLockFile(c.path, in.Pid)
	t.sweep.created(c.path, in.Pid)
	t.open(t.node(out.NodeId), true, &out.OpenOut)
	return fuse.OK
}

func (t *tree) createFile(c creation, mode uint32, out *fuse.EntryOut) fuse.Status {
	if err := t.admitKept(c.path, 0); err != nil {
		return status(err)
	}
	f, err := t.dir.Create(c.path, mode, c.uid, c.gid)
	if err != nil {
		return status(err)
	}
	defer t.dir.Release(f)
	return t.enter(c.path, out)
}

// Mknod implements fuse.RawFileSystem. A server may have its Unix socket in the data directory.
func (t *tree) Mknod(_ <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	c := t.creationOf(&in.InHeader, name)
	if in.Mode&syscall.S_IFMT == syscall.S_IFREG {
		return t.keep(t.createFile(c, in.Mode, out), in.Pid, c.path)
	}
	return t.made(t.dir.Mknod(c.path, in.Mode, c.uid, c.gid), c.path, out)
}

// Mkdir implements fuse.RawFileSystem.
func (t *tree) Mkdir(_ <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	c := t.creationOf(&in.InHeader, name)
	if err := t.admitKept(c.path, 0); err != nil {
		return status(err)
	}
	result := t.made(t.dir.Mkdir(c.path, in.Mode|c.inherited, c.uid, c.gid), c.path, out)
	return t.keep(result, in.Pid, c.path)
}

// Symlink implements fuse.RawFileSystem.
func (t *tree) Symlink(_ <-chan struct{}, h *fuse.InHeader, target, name string, out *fuse.EntryOut) fuse.Status {
	c := t.creationOf(h, name)
	if oid, ok := overlay.TablespaceOfLink(c.path); ok {
		if err := t.fs.adoptTablespace(oid, target, h.Pid); err != nil {
			t.fs.o.Log.Error("could not mount a new tablespace", "location", target, "error", err)
			return status(err)
		}
	}
	if err := t.admitKept(c.path, int64(len(target))); err != nil {
		return status(err)
	}
	result := t.made(t.dir.Symlink(target, c.path, c.uid, c.gid), c.path, out)
	return t.keep(result, h.Pid, c.path)
}

// Link implements fuse.RawFileSystem, for regular files.
func (t *tree) Link(_ <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	f := t.node(in.Oldnodeid).file
	if f == nil {
		return fuse.EPERM
	}
	p := t.child(in.NodeId, name)
	if t.keeps(p) || t.keeps(f.Path()) { // a write by one name would change the file of the other
		return fuse.EPERM
	}
	return t.made(t.dir.Link(f, p), p, out)
}

// Readlink implements fuse.RawFileSystem.
func (t *tree) Readlink(_ <-chan struct{}, h *fuse.InHeader) ([]byte, fuse.Status) {
	if t.showsAsLink(t.path(h.NodeId)) {
		return []byte(t.walLink()), fuse.OK
	}
	target, err := t.dir.Readlink(t.path(h.NodeId))
	return []byte(target), status(err)
}

// Unlink implements fuse.RawFileSystem.
func (t *tree) Unlink(_ <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	p := t.child(h.NodeId, name)
	if segment := t.segmentOf(p); segment != "" {
		return status(t.fs.wal.Remove(segment))
	}
	return t.remove(h.Pid, p, t.dir.Remove)
}

// Rmdir implements fuse.RawFileSystem.
func (t *tree) Rmdir(_ <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return t.remove(h.Pid, t.child(h.NodeId, name), t.dir.Rmdir)
}

func (t *tree) remove(pid uint32, p string, remove func(string) error) fuse.Status {
	if err := remove(p); err != nil {
		return status(err)
	}
	t.mu.Lock()
	delete(t.others, p) // the node lives until the kernel forgets it
	t.mu.Unlock()
	return t.keepRemoval(pid, p)
}

// Rename implements fuse.RawFileSystem.
func (t *tree) Rename(_ <-chan struct{}, in *fuse.RenameIn, oldName, newName string) fuse.Status {
	from, to := t.child(in.NodeId, oldName), t.child(in.Newdir, newName)
	if in.Flags&^unix.RENAME_NOREPLACE != 0 {
		return fuse.EINVAL
	}
	if err := t.admitRename(from, to); err != nil {
		return status(err)
	}
	if err := t.dir.Rename(from, to, in.Flags&unix.RENAME_NOREPLACE == 0); err != nil {
		return status(err)
	}
	t.moveNodes(from, to)
	return t.keep(fuse.OK, in.Pid, to, from)
}

// moveNodes follows a rename.
func (t *tree) moveNodes(from, to string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.others, to)
	var moved []*node
	for p, n := range t.others {
		if p == from || strings.HasPrefix(p, from+"/") {
			delete(t.others, p)
			moved = append(moved, n)
		}
	}
	for _, n := range moved {
		n.path = to + strings.TrimPrefix(n.path, from)
		t.others[n.path] = n
	}
}

// OpenDir implements fuse.RawFileSystem.
func (t *tree) OpenDir(_ <-chan struct{}, _ *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	t.handles.Add(1)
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
		t.linkWAL(p, names)
		list = append([]overlay.Name{{Name: ".", Mode: syscall.S_IFDIR}, {Name: "..", Mode: syscall.S_IFDIR}}, names...)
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
	t.handles.Add(-1)
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.lists, in.Fh)
}

// FsyncDir implements fuse.RawFileSystem.
func (t *tree) FsyncDir(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	return status(t.dir.SyncDir(t.path(in.NodeId)))
}
