package raft

// This file keeps a leader from repeating itself to followers that know everything.
//
// hashicorp/raft runs two loops for each follower. One sends heartbeats, and is left alone. The other replicates: it sends
// new entries at once, and the commit index every 50 to 100 ms, even if that has not changed. A longer interval would
// delay every change on the followers. Instead, the second loop rests while its follower is up to date, which means that
// the follower has acknowledged the leader's whole log as committed.
//
// The loop rests in its attempt to open a pipeline, which it makes after each successful request. No message is dropped,
// delayed or made up, so Raft sees nothing but a slow transport.

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// rests decides when replication to each follower rests.
type rests struct {
	log     raft.LogStore
	longest time.Duration // bounds a rest, in case a follower has restarted without a failed request

	mu sync.Mutex
	// upToDate has a channel for each follower that is up to date. It is closed when that becomes uncertain.
	upToDate map[raft.ServerID]chan struct{}
	// wakes counts the calls of wake and wakeAll. A response proves nothing if one of them came after its request.
	wakes  uint64
	closed bool
}

func newRests(log raft.LogStore, longest time.Duration) *rests {
	return &rests{log: log, longest: longest, upToDate: map[raft.ServerID]chan struct{}{}}
}

// observe sends a request, and notes what its outcome says about the follower.
func (r *rests) observe(id raft.ServerID, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, send func() error) error {
	r.mu.Lock()
	before := r.wakes
	r.mu.Unlock()
	err := send()
	if err != nil || !resp.Success {
		r.wake(id) // a follower that restarts forgets the commit index
		return err
	}
	if !r.coversLog(req) {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.wakes == before && !r.closed && r.upToDate[id] == nil {
		r.upToDate[id] = make(chan struct{})
	}
	return nil
}

// coversLog reports whether a request has no entries, and says that the log's last one is committed.
func (r *rests) coversLog(req *raft.AppendEntriesRequest) bool {
	if req.PrevLogEntry == 0 { // heartbeats must not wait for the disk
		return false
	}
	last, err := r.log.LastIndex()
	return err == nil && req.PrevLogEntry == last && req.LeaderCommitIndex == last
}

// rest waits while a follower is up to date.
func (r *rests) rest(id raft.ServerID) {
	r.mu.Lock()
	woken := r.upToDate[id]
	r.mu.Unlock()
	if woken == nil {
		return
	}
	select {
	case <-woken:
	case <-time.After(r.longest):
	}
}

// wake resumes replication to one follower.
func (r *rests) wake(id raft.ServerID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.wakes++
	if woken := r.upToDate[id]; woken != nil {
		close(woken)
		delete(r.upToDate, id)
	}
}

// wakeAll resumes replication to all followers.
func (r *rests) wakeAll() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.wakes++
	for _, woken := range r.upToDate {
		close(woken)
	}
	clear(r.upToDate)
}

// close ends all rests for good. Raft waits for its loops when it shuts down.
func (r *rests) close() {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	r.wakeAll()
}

// observer returns an observer that lets the loops of a leader end as soon as it steps down.
func (r *rests) observer() *raft.Observer {
	return raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if _, ok := o.Data.(raft.RaftState); ok {
			r.wakeAll()
		}
		return false
	})
}

// wakingLog is a log that ends all rests when it grows.
type wakingLog struct {
	raft.LogStore
	rests *rests
}

// StoreLog implements raft.LogStore.
func (w wakingLog) StoreLog(l *raft.Log) error { return w.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (w wakingLog) StoreLogs(list []*raft.Log) error {
	defer w.rests.wakeAll()
	return w.LogStore.StoreLogs(list)
}
