package primary

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"everpage/wal/retry"
)

// This file notices that a holder is stuck. Being slow, refusing a client or waiting for the nodes is no sickness, so each probe
// asks only for a sign of life, and may take long.

// Part is what a probe examines.
type Part string

// The parts of a holder.
const (
	PartServer Part = "server"
	PartMount  Part = "mount"
	PartDisk   Part = "disk"
)

// Parts lists all, each before those that depend on it.
var Parts = []Part{PartDisk, PartMount, PartServer}

const (
	probeEvery = 2 * time.Second
	// stuckAfter is the time without a successful probe after which a part is stuck.
	stuckAfter = 25 * time.Second
	// blamedAfter is the silence after which a part is taken for the cause that one which depends on it is stuck. Their probes
	// are not simultaneous.
	blamedAfter = stuckAfter / 2
	// reportedAfter is the silence after which the nodes are told, so that they can warn.
	reportedAfter = 3 * probeEvery
	// healthTick is how often the silence is counted. A longer gap counts as one, since this process has not run either.
	healthTick = time.Second

	// stepLimit is the time for a step that waits for no node, such as writing a directory.
	stepLimit = time.Minute
	// maxDoublings lets that limit grow to about 17 hours.
	maxDoublings = 10
	// loopLimit is the time for one round of a spare.
	loopLimit = 3 * time.Minute
)

// health measures for how long each part of a server has been silent.
type health struct {
	mu      sync.Mutex
	silence map[Part]time.Duration
	counted time.Time
}

// startProbes probes until ctx ends. Nothing waits for a probe, which may never return.
func startProbes(ctx context.Context, server Server) *health {
	h := &health{silence: map[Part]time.Duration{}, counted: time.Now()}
	for _, part := range Parts {
		go func() {
			for retry.Sleep(ctx, probeEvery) == nil {
				if server.Probe(ctx, part) == nil {
					h.heard(part)
				}
			}
		}()
	}
	return h
}

func (h *health) heard(part Part) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.silence[part] = 0
}

// count adds the time since its last call to some parts, and returns "" unless one of those is stuck. Then it returns the
// first that may be the cause.
func (h *health) count(parts []Part) Part {
	h.mu.Lock()
	defer h.mu.Unlock()
	elapsed := min(time.Since(h.counted), healthTick)
	h.counted = time.Now()
	for _, part := range parts {
		h.silence[part] += elapsed
	}
	var cause Part
	for _, part := range parts {
		if cause == "" && h.silence[part] >= blamedAfter {
			cause = part
		}
		if h.silence[part] >= stuckAfter {
			return cause
		}
	}
	return ""
}

// silentPart returns the first part that has missed some probes, or "".
func (h *health) silentPart() Part {
	for _, part := range Parts {
		if h.silenceOf(part) >= reportedAfter {
			return part
		}
	}
	return ""
}

func (h *health) silenceOf(part Part) time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.silence[part]
}

// progress is the deadline of what an agent's own loop is doing. The zero value has none.
type progress struct {
	deadline atomic.Pointer[time.Time]
	overruns int // steps that have ended late, since another agent last ran the primary
}

// expect says that the loop will report again within some time.
func (p *progress) expect(limit time.Duration) { p.deadline.Store(new(time.Now().Add(limit))) }

// beginStep expects a step of a take-over to end within stepLimit. Each overrun doubles that, or else two slow
// machines would take the lock from each other for ever.
func (p *progress) beginStep() (end func()) {
	p.expect(stepLimit << min(p.overruns, maxDoublings))
	return func() {
		if p.isOverdue() {
			p.overruns++
		}
	}
}

// forgetOverruns keeps a hang that is over from delaying the detection of the next one.
func (p *progress) forgetOverruns() { p.overruns = 0 }

// awaitNodes says that it waits for the nodes, for which any other agent would wait as long.
func (p *progress) awaitNodes() { p.deadline.Store(nil) }

func (p *progress) isOverdue() bool {
	deadline := p.deadline.Load()
	return deadline != nil && time.Now().After(*deadline)
}
