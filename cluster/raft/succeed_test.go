package raft

import (
	"log/slog"
	"testing"
	"time"

	"everpage/cluster/fsm"
)

// When the leader's process ends, another voter leads long before the leader's silence alone would have led to an election.
func TestLeaderGone(t *testing.T) {
	t.Parallel()
	const timeout = 10 * time.Second
	begin := func(id string) *Raft {
		r, err := Start(Options{ID: id, Dir: t.TempDir(), Listen: listen(t), Bootstrap: id == "a",
			Cluster: func() string { return "one" }, Timeout: timeout, Logger: slog.New(slog.DiscardHandler)}, fsm.New(&fsm.State{}))
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	a, b, c := begin("a"), begin("b"), begin("c")
	defer b.Close()
	defer c.Close()
	for !a.Leads() {
		<-a.LeaderChanges()
	}
	for _, r := range []*Raft{b, c} {
		if err := a.Put(t.Context(), Server{ID: r.opt.ID, Address: r.Address(), Voter: true}); err != nil {
			t.Fatal(err)
		}
	}
	if err := a.Barrier(t.Context()); err != nil {
		t.Fatal(err)
	}
	// The barrier waits for a majority only. A node that does not know yet that it votes would not stand for election.
	for _, r := range []*Raft{b, c} {
		for r.raft.AppliedIndex() < a.raft.LastIndex() {
			<-time.After(time.Millisecond)
		}
	}
	began := time.Now()
	if err := a.Close(); err != nil { // without a word to the others
		t.Fatal(err)
	}
	select {
	case <-b.LeaderChanges():
	case <-c.LeaderChanges():
	case <-time.After(2 * timeout):
	}
	if took := time.Since(began); took > timeout {
		t.Errorf("nobody led for %s", took)
	}
}
