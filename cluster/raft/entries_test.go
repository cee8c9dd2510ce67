package raft

import (
	"bytes"
	"context"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
)

// unsound are entries at which hashicorp's Raft ends the process.
func unsound(from uint64) []*raft.Log {
	return []*raft.Log{
		{Index: from, Term: 1, Type: raft.LogConfiguration, Data: []byte("nonsense")},
		{Index: from + 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(raft.Configuration{})},
		{Index: from + 2, Term: 1, Type: raft.LogAddPeerDeprecated, Data: []byte("nonsense")},
		{Index: from + 3, Term: 1, Type: 77},
	}
}

// A node starts on a log that has entries which make no sense, and goes on behind them. No new ones get in.
func TestUnsoundEntries(t *testing.T) {
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	start := func() *Raft {
		r, err := Start(Options{ID: "a", Dir: dir, Listen: listen(t), Bootstrap: true, Cluster: func() string { return "" }, Logger: log}, fsm.New(nil))
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	if err := start().Close(); err != nil {
		t.Fatal(err)
	}
	db, err := raftboltdb.New(raftboltdb.Options{Path: filepath.Join(dir, "log.db")})
	if err != nil {
		t.Fatal(err)
	}
	last, err := db.LastIndex()
	if err != nil {
		t.Fatal(err)
	}
	for _, l := range unsound(last + 1) {
		if err := (entries{db}).StoreLog(l); err == nil {
			t.Errorf("%+v was stored", l)
		}
	}
	if err := db.StoreLogs(unsound(last + 1)); err != nil { // as releases before did
		t.Fatal(err)
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	r := start()
	defer r.Close()
	for !r.Leads() {
		<-r.LeaderChanges()
	}
	b, err := command.Encode(&command.MakeCluster{ID: "c", Name: "main", Shards: 1, SegmentBlocks: 1})
	if err != nil {
		t.Fatal(err)
	}
	if o, err := r.Apply(context.Background(), b); err != nil || o.Err != nil || o.Refused != "" || o.Index <= last+4 {
		t.Errorf("%+v, %v", o, err)
	}
	// What no state would take doesn't get into the log.
	at := r.raft.LastIndex()
	for _, b := range [][]byte{nil, []byte("nonsense"), bytes.Repeat([]byte{1}, command.MaxBytes+1)} {
		if o, err := r.Apply(context.Background(), b); (err == nil && o.Err == nil && o.Refused == "") || r.raft.LastIndex() != at {
			t.Errorf("%d bytes of nonsense: %+v, %v", len(b), o, err)
		}
	}
}
