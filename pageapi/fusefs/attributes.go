//go:build linux

package fusefs

import (
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

// describe fills in the attributes of a node.
func (t *tree) describe(n *node, st *syscall.Stat_t, out *fuse.Attr) {
	out.FromStat(st)
	out.Ino = t.inodeOf(n)
	if n.file == nil && t.showsAsLink(t.path(n.id)) {
		out.Mode, out.Size, out.Nlink = syscall.S_IFLNK|0o777, uint64(len(t.walLink())), 1
	}
}

// attributes are those of a regular file, or of a path.
type attributes interface {
	Stat() (syscall.Stat_t, error)
	Chmod(mode uint32) error
	Chown(uid, gid int) error
	Chtimes(accessed, modified time.Time) error
}

type pathAttributes struct {
	dir  *overlay.Dir
	path string
}

func (p pathAttributes) Stat() (syscall.Stat_t, error) { return p.dir.Lstat(p.path) }
func (p pathAttributes) Chmod(mode uint32) error       { return p.dir.Chmod(p.path, mode) }
func (p pathAttributes) Chown(uid, gid int) error      { return p.dir.Chown(p.path, uid, gid) }
func (p pathAttributes) Chtimes(accessed, modified time.Time) error {
	return p.dir.Chtimes(p.path, accessed, modified)
}

func (t *tree) attributesOf(n *node) attributes {
	if n.file != nil {
		return n.file
	}
	return pathAttributes{t.dir, t.path(n.id)}
}

// GetAttr implements fuse.RawFileSystem.
func (t *tree) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	n := t.node(in.NodeId)
	t.examined(n)
	if in.Flags()&fuse.FUSE_GETATTR_FH != 0 {
		t.admitWriter(n)
	}
	return t.getAttr(n, out)
}

func (t *tree) getAttr(n *node, out *fuse.AttrOut) fuse.Status {
	st, err := t.attributesOf(n).Stat()
	if err != nil {
		return status(err)
	}
	out.SetTimeout(forever)
	t.describe(n, &st, &out.Attr)
	return fuse.OK
}

// SetAttr implements fuse.RawFileSystem.
func (t *tree) SetAttr(_ <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	n := t.node(in.NodeId)
	if t.followsWrites(in) {
		return t.getAttr(n, out)
	}
	if size, ok := in.GetSize(); ok {
		if err := t.admitKept(n.file.Path(), int64(size)); err != nil {
			return status(err)
		}
		ctx, leave := t.fs.callers.enter(in.Pid)
		defer leave()
		if err := n.file.TruncateContext(ctx, int64(size)); err != nil {
			return status(err)
		}
	}
	if err := setAttributes(t.attributesOf(n), in); err != nil {
		return status(err)
	}
	result := t.getAttr(n, out)
	switch {
	case in.Valid&(fuse.FATTR_SIZE|fuse.FATTR_MODE) == 0:
	case n.file == nil:
		return t.keep(result, in.Pid, t.path(n.id))
	case in.Valid&fuse.FATTR_SIZE != 0 && n.opens.exist(): // as by O_TRUNC, and the new content follows
		n.written.Store(true)
	default:
		return t.keep(result, in.Pid, n.file.Path())
	}
	return result
}

func setAttributes(of attributes, in *fuse.SetAttrIn) error {
	uid, gid := -1, -1
	if id, ok := in.GetUID(); ok {
		uid = int(id)
	}
	if id, ok := in.GetGID(); ok {
		gid = int(id)
	}
	if uid >= 0 || gid >= 0 {
		if err := of.Chown(uid, gid); err != nil {
			return err
		}
	}
	if mode, ok := in.GetMode(); ok {
		if err := of.Chmod(mode); err != nil {
			return err
		}
	}
	accessed, setsAccessed := in.GetATime()
	modified, setsModified := in.GetMTime()
	if setsAccessed || setsModified {
		return of.Chtimes(accessed, modified)
	}
	return nil
}

// StatFs implements fuse.RawFileSystem.
func (t *tree) StatFs(_ <-chan struct{}, _ *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	tablespace := t.tablespace
	if tablespace == walTablespace {
		tablespace = pg.DefaultTablespace
	}
	st, err := t.dir.StatfsOf(tablespace)
	out.FromStatfsT(&st)
	return status(err)
}
