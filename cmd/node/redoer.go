package node

import (
	"fmt"
	"sync"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/redo"
	"everpage/wal/pg"
)

// redoers redo deltas of the major that each branch is of.
type redoers struct {
	state  func() *cluster.State
	majors sync.Map // uint32 → chunk.Redoer: a branch never changes its major, and its number is never given again
}

// of implements chunk.Options.RedoerOf.
func (r *redoers) of(branch uint32) chunk.Redoer {
	if known, ok := r.majors.Load(branch); ok {
		return known.(chunk.Redoer)
	}
	s := r.state()
	if s.Branch(branch) == nil || s.SystemOf(branch).Major == 0 {
		return unknown{}
	}
	known := redo.Redoer{Major: s.SystemOf(branch).Major}
	r.majors.Store(branch, known)
	return known
}

// set names the major version of a lineage that the cluster does not have yet.
func (r *redoers) set(branch uint32, major pg.Major) {
	r.majors.Store(branch, redo.Redoer{Major: major})
}

// unknown is the redoer of a branch whose major isn't known.
type unknown struct{}

func (unknown) Redo(pg.Page, pg.PageKey, pg.LSN, bool, []byte) (bool, error) {
	return false, fmt.Errorf("%w: this node has not reached a majority of the voters since its start, "+
		`or its cluster state (subdirectory "cluster" of the data directory) is missing or was replaced`, chunk.ErrNoRedoer)
}
