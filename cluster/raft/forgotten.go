package raft

import (
	"fmt"

	"github.com/hashicorp/raft"

	"everpage/cluster/fsm"
)

// Forgotten returns a channel that is closed if a leader has tried to replace entries that this node has applied. Those
// were committed, so a majority of the voters was set back, such as the only voter of two nodes.
func (r *Raft) Forgotten() <-chan struct{} { return r.forgotten }

// guardedLog refuses to truncate applied entries. Raft would replace them without applying the new ones, so the nodes'
// states would differ unnoticed.
type guardedLog struct {
	raft.LogStore
	machine   *fsm.FSM
	snapshots raft.SnapshotStore
	report    func()
}

// DeleteRange implements raft.LogStore.
func (l guardedLog) DeleteRange(first, last uint64) error {
	oldest, err := l.FirstIndex()
	if err != nil {
		return err
	}
	snapshots, err := l.snapshots.List()
	if err != nil {
		return err
	}
	compaction := first <= oldest
	superseded := len(snapshots) > 0 && first <= snapshots[0].Index // such entries need not have been committed
	if !compaction && !superseded && first <= l.machine.State().Index {
		l.report()
		return fmt.Errorf("entry %d has been applied", first)
	}
	return l.LogStore.DeleteRange(first, last)
}
