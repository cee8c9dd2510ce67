package raft

import (
	"fmt"
	"os"
	"sync"

	"github.com/hashicorp/raft"

	"everpage/wal/disk"
)

// reserveBytes is the disk space that the log keeps allocated beyond its end: enough for some thousand entries.
const reserveBytes = 2 << 20

// reserving is a log that can be written for a while after its disk has filled up. Leases, restores and a shorter
// retention all need the log. The space is allocated to the log's own file: a separate file, once deleted, would leave
// it to whoever writes first.
type reserving struct {
	entries
	path string

	mu       sync.Mutex
	reserved int64 // size of the file when space was last allocated
	err      error // of the last append
}

// reserve allocates the space if the file has grown. Where that fails, the next append tries again.
func (r *reserving) reserve() {
	info, err := os.Stat(r.path)
	if err != nil || info.Size() == r.reserved {
		return
	}
	f, err := os.OpenFile(r.path, os.O_WRONLY, 0)
	if err != nil {
		return
	}
	defer f.Close()
	if disk.Allocate(f, 0, info.Size()+reserveBytes, true) == nil {
		r.reserved = info.Size()
	}
}

// StoreLog implements raft.LogStore.
func (r *reserving) StoreLog(l *raft.Log) error { return r.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (r *reserving) StoreLogs(list []*raft.Log) error {
	err := r.entries.StoreLogs(list)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err = err; err == nil {
		r.reserve()
	}
	return err
}

// DiskError returns the disk error, if any, that prevents this node from appending to its log. Raft itself only steps
// down.
func (r *Raft) DiskError() error {
	r.store.mu.Lock()
	defer r.store.mu.Unlock()
	if !disk.IsFull(r.store.err) {
		return nil
	}
	return fmt.Errorf("the disk of %s is full, so the node cannot record changes to the cluster; free some space there: %w", r.opt.Dir, r.store.err)
}
