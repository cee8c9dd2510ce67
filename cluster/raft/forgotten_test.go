package raft

import (
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// logOf makes a log from one character for each index. A digit is a term, and a dot is a missing entry. The letters a, b
// and c are other entries of the terms 1, 2 and 3.
func logOf(t *testing.T, text string) raft.LogStore {
	log := raft.NewInmemStore()
	for i, c := range text {
		if c == '.' {
			continue
		}
		l := &raft.Log{Index: uint64(i + 1), Term: uint64(c & 0xf), AppendedAt: time.Unix(int64(i), int64(c))}
		if err := log.StoreLog(l); err != nil {
			t.Fatal(err)
		}
	}
	return log
}

func snapshotsAt(t *testing.T, id entryID) raft.SnapshotStore {
	snapshots := raft.NewInmemSnapshotStore()
	if _, err := snapshots.Create(1, id.index, id.term, raft.Configuration{}, 0, nil); err != nil {
		t.Fatal(err)
	}
	return snapshots
}

// requestFrom makes the request that sends the last entry of a log, in that entry's term.
func requestFrom(t *testing.T, text string, committed uint64) *raft.AppendEntriesRequest {
	log, end := logOf(t, text), uint64(len(text))
	var previous, last raft.Log
	if err := errors.Join(log.GetLog(end-1, &previous), log.GetLog(end, &last)); err != nil {
		t.Fatal(err)
	}
	req, err := identifyPrevious(log, &raft.AppendEntriesRequest{
		Term: last.Term, PrevLogEntry: previous.Index, PrevLogTerm: previous.Term, Entries: []*raft.Log{&last}, LeaderCommitIndex: committed,
	})
	if err != nil {
		t.Fatal(err)
	}
	return req
}

// In each case, the node is in term 2 and has applied four entries.
func TestWitness(t *testing.T) {
	snapshot := entryID{index: 4, term: 2}
	unidentified := &raft.AppendEntriesRequest{Term: 2, PrevLogEntry: 4, PrevLogTerm: 2, LeaderCommitIndex: 4}
	for name, c := range map[string]struct {
		own      string
		snapshot entryID
		request  any
		want     error
	}{
		"next entry":                   {own: "1122", request: requestFrom(t, "11222", 4)},
		"uncommitted entry replaced":   {own: "11222", request: requestFrom(t, "11223", 0)},
		"deposed leader":               {own: "1122", request: requestFrom(t, "1111", 2)},
		"older release":                {own: "1122", request: unidentified},
		"heartbeat":                    {own: "1122", request: &raft.AppendEntriesRequest{Term: 2}},
		"leftovers before a snapshot":  {own: "111", snapshot: snapshot, request: requestFrom(t, "112", 4)},
		"leftovers across a snapshot":  {own: "11111", snapshot: snapshot, request: requestFrom(t, "11222", 4)},
		"older snapshot of this log":   {own: "1122", request: &raft.InstallSnapshotRequest{Term: 3, LastLogIndex: 3, LastLogTerm: 2}},
		"delayed request":              {own: "1122", request: requestFrom(t, "112", 2), want: errBehind},
		"reused term, compacted":       {snapshot: snapshot, request: requestFrom(t, "1b", 2), want: errBehind},
		"new term, compacted":          {snapshot: snapshot, request: requestFrom(t, "1b3", 2), want: errContradicted},
		"applied entry replaced":       {own: "1122", request: requestFrom(t, "1123", 0), want: errContradicted},
		"reused term":                  {own: "1122", request: requestFrom(t, "11b", 9), want: errContradicted},
		"reused term, leader is ahead": {own: "1122", request: requestFrom(t, "11bb3", 9), want: errContradicted},
		"reused term begins earlier":   {own: ".122", snapshot: snapshot, request: requestFrom(t, "1b", 9), want: errContradicted},
		"snapshot of another log":      {own: "1122", request: &raft.InstallSnapshotRequest{Term: 3, LastLogIndex: 3, LastLogTerm: 3}, want: errContradicted},
	} {
		w := &witness{log: logOf(t, c.own), snapshots: snapshotsAt(t, c.snapshot)}
		if err := w.check(c.request, 4, 2); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}
