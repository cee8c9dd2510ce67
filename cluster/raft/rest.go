package raft

// This file keeps a leader from repeating itself to followers that know everything.
//
// hashicorp/raft runs two loops for each follower. One sends heartbeats. The other replicates: it sends
// new entries at once, and the commit index every 50 to 100 ms, even if that has not changed. A longer interval would
// delay every change on the followers. Instead, the second loop rests while its follower is up to date, which means that
// the follower has acknowledged the leader's whole log as committed.
//
// The loop rests in its attempt to open a pipeline, which it makes after each successful request.
//
// Heartbeats come at random intervals of 150 to 300 ms, and most of their cost is waking the process. Those for followers
// that are up to date therefore leave together on a beat of 300 ms, which does not lengthen the longest silence.
//
// No message is dropped, changed or made up, so Raft sees nothing but a slow transport.

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"everpage/wal/retry"
)

// rests decides when replication to each follower rests.
type rests struct {
	log     raft.LogStore
	beat    time.Duration // the longest interval between Raft's own heartbeats
	longest time.Duration // bounds a rest, in case a follower has restarted without a failed request

	mu       sync.Mutex
	upToDate map[raft.ServerID]resting
	// wakes counts the calls of wake and wakeAll. A response proves nothing if one of them came after its request.
	wakes  uint64
	closed bool
}

// resting is a follower that is up to date.
type resting struct {
	woken    chan struct{} // closed when it may no longer be
	nextBeat time.Time     // the first beat after its last request
}

// newRests takes Options.Timeout.
func newRests(log raft.LogStore, timeout time.Duration) *rests {
	return &rests{log: log, beat: timeout / 5, longest: 4 * timeout, upToDate: map[raft.ServerID]resting{}}
}

// pace sends a request when it is due, and notes what its outcome says about the follower.
func (r *rests) pace(id raft.ServerID, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, send func() error) error {
	if f, ok := r.find(id); ok && isHeartbeat(req) {
		f.sleep(time.Until(f.nextBeat))
	}
	nextBeat := time.Now().Add(retry.UntilTick(r.beat))
	r.mu.Lock()
	before := r.wakes
	r.mu.Unlock()
	err := send()
	if err != nil || !resp.Success {
		r.wake(id) // a follower that restarts forgets the commit index
		return err
	}
	covered := r.coversLog(req)
	r.mu.Lock()
	defer r.mu.Unlock()
	if f, ok := r.upToDate[id]; ok {
		r.upToDate[id] = resting{f.woken, nextBeat}
	} else if covered && r.wakes == before && !r.closed {
		r.upToDate[id] = resting{make(chan struct{}), nextBeat}
	}
	return nil
}

func isHeartbeat(req *raft.AppendEntriesRequest) bool {
	return req.PrevLogEntry == 0 && len(req.Entries) == 0
}

// coversLog reports whether a request has no entries, and says that the log's last one is committed.
func (r *rests) coversLog(req *raft.AppendEntriesRequest) bool {
	if isHeartbeat(req) { // it must not wait for the disk
		return false
	}
	last, err := r.log.LastIndex()
	return err == nil && req.PrevLogEntry == last && req.LeaderCommitIndex == last
}

// rest waits while a follower is up to date.
func (r *rests) rest(id raft.ServerID) {
	if f, ok := r.find(id); ok {
		f.sleep(r.longest)
	}
}

func (r *rests) find(id raft.ServerID) (resting, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f, ok := r.upToDate[id]
	return f, ok
}

func (f resting) sleep(d time.Duration) {
	select {
	case <-f.woken:
	case <-time.After(d):
	}
}

// wake resumes replication to one follower.
func (r *rests) wake(id raft.ServerID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.wakes++
	if f, ok := r.upToDate[id]; ok {
		close(f.woken)
		delete(r.upToDate, id)
	}
}

// wakeAll resumes replication to all followers.
func (r *rests) wakeAll() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.wakes++
	for _, f := range r.upToDate {
		close(f.woken)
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
