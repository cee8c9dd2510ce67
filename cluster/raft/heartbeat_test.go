package raft

import (
	"log/slog"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"everpage/cluster/fsm"
)

// startLeader starts a sole voter whose timers do not fire during a test, and a transport that plays another node.
func startLeader(t *testing.T) (*Raft, *raft.NetworkTransport) {
	cluster := func() string { return "one" }
	log := slog.New(slog.DiscardHandler)
	options := Options{ID: "old", Dir: t.TempDir(), Listen: listen(t), Bootstrap: true, Cluster: cluster, Timeout: time.Hour, Logger: log}
	r, err := Start(options, fsm.New(&fsm.State{}))
	if err != nil {
		t.Fatal(err)
	}
	other := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: newStream(listen(t), "", cluster, plain{}), MaxPool: maxPool, Timeout: time.Minute, Logger: newLogger(log),
	})
	t.Cleanup(func() {
		other.Close()
		r.Close()
	})
	for !r.Leads() {
		<-r.LeaderChanges()
	}
	if err := r.Barrier(t.Context()); err != nil {
		t.Fatal(err)
	}
	return r, other
}

// send sends a request with entries, or else a heartbeat, from the leader "new".
func send(from *raft.NetworkTransport, to *Raft, term uint64, entries ...*raft.Log) (resp raft.AppendEntriesResponse, err error) {
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("new"), Addr: []byte(from.LocalAddr())}
	req := &raft.AppendEntriesRequest{RPCHeader: header, Term: term, Entries: entries}
	err = from.AppendEntries("old", raft.ServerAddress(to.Address()), req, &resp)
	return resp, err
}

func mustSendHeartbeat(t *testing.T, from *raft.NetworkTransport, to *Raft, term uint64) {
	t.Helper()
	resp, err := send(from, to, term)
	if err != nil || !resp.Success || resp.Term != term || string(resp.ID) != "old" {
		t.Fatalf("the heartbeat of term %d got %+v, %v", term, resp, err)
	}
}

func TestDeposedLeaderAppendsNothing(t *testing.T) {
	t.Parallel()
	r, other := startLeader(t)
	last := r.raft.LastIndex()
	mustSendHeartbeat(t, other, r, r.Term()+1)

	if err := r.Barrier(t.Context()); err == nil {
		t.Error("a deposed leader has committed an entry")
	}
	if entry, found, _ := findEntry(r.store, last+1); found {
		t.Errorf("a deposed leader has appended an entry of term %d, which is its successor's", entry.term)
	}
}

func TestFollowerAnswersHeartbeatsWhileItWrites(t *testing.T) {
	t.Parallel()
	r, other := startLeader(t)
	term, next := r.Term()+1, r.raft.LastIndex()+1
	mustSendHeartbeat(t, other, r, term)

	r.store.mu.Lock() // StoreLogs waits for it
	written := make(chan error, 1)
	go func() {
		_, err := send(other, r, term, &raft.Log{Index: next, Term: term, Type: raft.LogNoop})
		written <- err
	}()
	for last := uint64(0); last < next; last, _ = r.store.LastIndex() {
		<-time.After(time.Millisecond)
	}
	func() {
		defer r.store.mu.Unlock()
		for range 5 {
			mustSendHeartbeat(t, other, r, term)
		}
	}()
	if err := <-written; err != nil {
		t.Fatal(err)
	}

	// Raft hears of the heartbeats too, or it would call an election.
	began := time.Now()
	for !r.LastContact().After(began) {
		mustSendHeartbeat(t, other, r, term)
	}
	if resp, err := send(other, r, term-1); err != nil || resp.Success || resp.Term != term {
		t.Errorf("the heartbeat of an older term got %+v, %v", resp, err)
	}
}
