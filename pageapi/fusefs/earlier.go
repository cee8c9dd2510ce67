//go:build linux

package fusefs

import (
	"cmp"
	"crypto/rand"
	"errors"
	"hash/crc32"
	"io/fs"
	"path"
	"slices"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"everpage/wal/retry"
)

// An earlier segment is one that precedes the directory, and that a slot or the archiver may still need. A lookup of it makes a
// file without a name, which is filled when it is opened, and vanishes soon after it is closed. A lookup must not wait for the
// nodes, because it holds the lock of pg_wal.

// From PostgreSQL 16 on, a logical walsender opens a segment of an earlier timeline again for each page. So a few stay for a moment.
const (
	maxRecent = 8
	recentFor = 5 * time.Second
)

// recentSegments holds a lookup of each of its nodes.
type recentSegments struct {
	mu    sync.Mutex
	nodes []*node // the least recently used first
}

// earlierSegment is the state of such a file.
type earlierSegment struct {
	name   string
	usedAt time.Time // guarded by recentSegments.mu

	filling  retry.Mutex
	isFilled bool // guarded by filling
}

// enterEarlier answers the lookup of an earlier segment of some size.
func (t *tree) enterEarlier(name string, size int64, out *fuse.EntryOut) fuse.Status {
	defer t.expireEarlier()
	r := &t.recent
	r.mu.Lock()
	defer r.mu.Unlock()
	var n *node
	if i := slices.IndexFunc(r.nodes, func(n *node) bool { return n.earlier.name == name }); i >= 0 {
		n = r.nodes[i]
		r.nodes = slices.Delete(r.nodes, i, i+1)
	} else {
		if result := t.createEarlier(name, size, out); !result.Ok() {
			return result
		}
		n = t.node(out.NodeId)
	}
	n.earlier.usedAt = time.Now()
	r.nodes = append(r.nodes, n)

	st, err := n.file.Stat()
	if err != nil {
		return status(err)
	}
	t.acquire("", n.file)
	out.NodeId = n.id
	out.SetEntryTimeout(0)
	t.describe(n, &st, &out.Attr)
	return fuse.OK
}

// expireEarlier is called at each lookup of one, and at each flush.
func (t *tree) expireEarlier() {
	r := &t.recent
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.nodes) > maxRecent || (len(r.nodes) > 0 && time.Since(r.nodes[0].earlier.usedAt) > recentFor) {
		t.Forget(r.nodes[0].id, 1)
		r.nodes = r.nodes[1:]
	}
}

// createEarlier makes the node of an earlier segment, with one lookup.
func (t *tree) createEarlier(name string, size int64, out *fuse.EntryOut) fuse.Status {
	p := path.Join(walDir, name+"."+rand.Text())
	f, err := t.dir.Create(p, 0o600, t.fs.o.Owner, t.fs.o.Group)
	if err != nil {
		return status(err)
	}
	defer t.dir.Release(f)
	result := status(f.Truncate(size))
	if result.Ok() {
		result = t.enter(p, out)
	}
	if err := t.dir.Remove(p); err != nil || !result.Ok() {
		return cmp.Or(result, status(err))
	}
	t.node(out.NodeId).earlier = &earlierSegment{name: name}
	return fuse.OK
}

// inodeOf returns the inode number of a node. That of an earlier segment follows from its name, because cp compares those of its stat
// and its open.
func (t *tree) inodeOf(n *node) uint64 {
	if n.earlier == nil {
		return inodeNumber(t.fs.tag, n.id)
	}
	return inodeNumber(t.fs.tag, 1<<31|uint64(crc32.ChecksumIEEE([]byte(n.earlier.name))))
}

// fillEarlier precedes the opening of an earlier segment.
func (t *tree) fillEarlier(n *node, in *fuse.OpenIn) fuse.Status {
	if isWritable(in.Flags) {
		return fuse.EPERM
	}
	ctx, leave := t.fs.callers.enter(in.Pid)
	defer leave()
	e := n.earlier
	if e.filling.LockContext(ctx) != nil {
		return fuse.EINTR
	}
	defer e.filling.Unlock()
	if e.isFilled {
		return fuse.OK
	}
	content, err := t.fs.wal.ReadEarlier(ctx, e.name)
	if errors.Is(err, fs.ErrNotExist) {
		return fuse.ENOENT
	}
	if err == nil {
		_, err = n.file.WriteAt(content, 0)
	}
	e.isFilled = err == nil
	return t.walStatus(err, "could not fetch", e.name)
}
