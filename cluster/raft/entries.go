package raft

import (
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

// entries is the log on disk. hashicorp's Raft ends the process at entries that it can't make sense of, and again at each later start. So they are kept out, and one
// that is there already counts as empty.
type entries struct{ *raftboltdb.BoltStore }

// GetLog implements raft.LogStore.
func (e entries) GetLog(index uint64, l *raft.Log) error {
	err := e.BoltStore.GetLog(index, l)
	if err == nil && !sound(l) {
		l.Type, l.Data = raft.LogNoop, nil
	}
	return err
}

// StoreLog implements raft.LogStore.
func (e entries) StoreLog(l *raft.Log) error { return e.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (e entries) StoreLogs(list []*raft.Log) error {
	for _, l := range list {
		if !sound(l) {
			return fmt.Errorf("invalid Raft log entry %d of type %s was rejected", l.Index, l.Type)
		}
	}
	return e.BoltStore.StoreLogs(list)
}

// sound tells whether Raft can go on behind an entry.
func sound(l *raft.Log) (ok bool) {
	switch l.Type {
	case raft.LogCommand, raft.LogNoop, raft.LogBarrier:
		return true
	case raft.LogConfiguration:
		defer func() {
			if recover() != nil { // it has no other way to say that it can't decode it
				ok = false
			}
		}()
		servers := raft.DecodeConfiguration(l.Data).Servers
		return slices.ContainsFunc(servers, func(s raft.Server) bool { return s.Suffrage == raft.Voter }) &&
			!slices.ContainsFunc(servers, func(s raft.Server) bool { return s.ID == "" || s.Address == "" })
	}
	return false
}
