package compactions

import (
	"bytes"
	"context"
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

// Running tracks the key ranges of the compactions in progress. An excise cancels every compaction that it overlaps, so
// a long series of excises would keep level 0 from being compacted, until ingest stalls. The zero value is ready for
// use.
type Running struct {
	mu   sync.Mutex
	jobs map[int]job
}

type job struct {
	first, last []byte // user keys
	done        chan struct{}
}

// Begin is for pebble.EventListener.CompactionBegin.
func (r *Running) Begin(info pebble.CompactionInfo) {
	j := job{done: make(chan struct{})}
	for _, level := range info.Input {
		for _, t := range level.Tables {
			if j.first == nil || bytes.Compare(t.Smallest.UserKey, j.first) < 0 {
				j.first = t.Smallest.UserKey
			}
			if bytes.Compare(t.Largest.UserKey, j.last) > 0 {
				j.last = t.Largest.UserKey
			}
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.jobs == nil {
		r.jobs = map[int]job{}
	}
	r.jobs[info.JobID] = j
}

// End is for pebble.EventListener.CompactionEnd.
func (r *Running) End(info pebble.CompactionInfo) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if j, ok := r.jobs[info.JobID]; ok {
		close(j.done)
		delete(r.jobs, info.JobID)
	}
}

// Await waits for the compactions that now overlap the keys from lo up to but not including hi. It does not wait for
// later ones, so they cannot starve the caller.
func (r *Running) Await(ctx context.Context, lo, hi []byte) error {
	var overlapping []chan struct{}
	r.mu.Lock()
	for _, j := range r.jobs {
		if bytes.Compare(j.first, hi) < 0 && bytes.Compare(j.last, lo) >= 0 {
			overlapping = append(overlapping, j.done)
		}
	}
	r.mu.Unlock()
	for _, done := range overlapping {
		select {
		case <-done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
