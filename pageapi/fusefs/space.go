//go:build linux

package fusefs

import (
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// reserve is what must be free on the overlay's disk. The kernel gathers writes and hands them over later, when it is too late to refuse them: a server takes
// that for a broken disk, and stops. So new writes are refused while there is still room for those that the kernel has.
const reserve = 128 << 20

// lookAgain is how often the free space is asked for while something is written.
const lookAgain = 100 * time.Millisecond

// space knows whether the overlay's disk has room.
type space struct {
	full   atomic.Bool
	looked atomic.Int64  // when, in nanoseconds
	over   chan struct{} // gets a value when it is full
}

// look asks for the free space, of which n bytes are about to be used. It tells whether there is enough.
func (t *tree) look(n uint64) bool {
	t.space.looked.Store(time.Now().UnixNano())
	st, err := t.dir.StatfsOf(t.tablespace)
	free := st.Bavail * uint64(st.Bsize)
	return err != nil || (free >= reserve && free-reserve >= n)
}

// wrote looks after the free space now and then.
func (t *tree) wrote() {
	if time.Now().UnixNano()-t.space.looked.Load() < int64(lookAgain) || t.look(0) {
		return
	}
	t.space.full.Store(true)
	select {
	case t.space.over <- struct{}{}:
	default: // it is being told
	}
}

// warn tells the kernel, whenever the space runs out, to ask for a file's attributes before it takes a write: GetAttr refuses then. It can't be told while it
// waits for an answer. It ends when over is closed.
func (t *tree) warn() {
	for range t.space.over {
		t.mu.RLock()
		var files []uint64
		for id, n := range t.nodes {
			if n.file != nil {
				files = append(files, id)
			}
		}
		t.mu.RUnlock()
		for _, id := range files {
			t.server.InodeNotify(id, -1, 0)
		}
	}
}

// bulky tells whether a file may be large. The others may use the reserve: a server panics if it cannot write
// pg_control or the commit log, also when it is another that has filled the disk.
func bulky(path string) bool {
	dir, _, below := strings.Cut(path, "/")
	return below && !slices.Contains([]string{"global", "pg_xact", "pg_subtrans", "pg_multixact", "pg_commit_ts", "pg_twophase", "pg_replslot", "pg_logical"}, dir)
}

// refuses tells whether a write is refused that the kernel asks for. It asks so with an open file's handle, and for nothing else.
func (t *tree) refuses(in *fuse.GetAttrIn) bool {
	if in.Flags()&fuse.FUSE_GETATTR_FH == 0 || !t.space.full.Load() || !bulky(t.path(in.NodeId)) {
		return false
	}
	t.space.full.Store(!t.look(0))
	return t.space.full.Load()
}
