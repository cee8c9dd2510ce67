package console

import (
	"context"
	"encoding/json"
	"maps"
	"net/url"
	"slices"
	"sync"
	"time"
)

// This file keeps the recent status of sources, and an hour of samples for their charts. All browsers share them, so a
// second one does not ask the nodes more often.

const (
	watchedInterval = 2500 * time.Millisecond // a browser gets a status that is at most this old
	idleInterval    = 10 * time.Second        // between samples while no browser asks
	statusTimeout   = 5 * time.Second
	samplesKept     = time.Hour
)

// monitor samples the source that the console was started with, and each other one until nobody has watched it for an hour.
type monitor struct {
	ask Ask

	mu      sync.Mutex
	sources map[string]*recording // by the name under which they were asked for; empty for the console's own
}

// recording is what is known of one source.
type recording struct {
	source  string
	watched time.Time // when a browser last asked; monitor.mu guards it

	mu      sync.Mutex      // held while the command runs
	asked   time.Time       // when that last ended
	status  json.RawMessage // its output
	err     error
	last    *reading // the newest of a single source
	samples []sample // in order
}

// live is the response to a browser.
type live struct {
	Status  json.RawMessage `json:"status"`
	Samples []sample        `json:"samples"`
}

func newMonitor(ask Ask) *monitor {
	return &monitor{ask: ask, sources: map[string]*recording{"": {}}}
}

// run takes samples until ctx ends.
func (m *monitor) run(ctx context.Context) {
	for {
		for _, r := range m.current() {
			r.mu.Lock()
			r.refresh(ctx, m.ask, idleInterval)
			r.mu.Unlock()
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(idleInterval):
		}
	}
}

// current forgets the sources that nobody watches, and returns the others.
func (m *monitor) current() []*recording {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.sources, func(source string, r *recording) bool { return source != "" && time.Since(r.watched) > samplesKept })
	return slices.Collect(maps.Values(m.sources))
}

// recordingOf returns the recording of a source, and notes that it is watched. The page names the console's own source if
// there are several, so that recording is also found by the name in its status.
func (m *monitor) recordingOf(source string) *recording {
	m.mu.Lock()
	own := m.sources[""]
	m.mu.Unlock()
	if source == "" || own.isOf(source) {
		return own
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.sources[source] == nil {
		m.sources[source] = &recording{source: source}
	}
	m.sources[source].watched = time.Now()
	return m.sources[source]
}

// forget stops sampling a source, unless it is the console's own.
func (m *monitor) forget(source string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if source != "" {
		delete(m.sources, source)
	}
}

// watch returns a recent status of a source, and its samples after a time in Unix milliseconds.
func (m *monitor) watch(ctx context.Context, source string, after int64) (live, error) {
	r := m.recordingOf(source)
	r.mu.Lock()
	defer r.mu.Unlock()
	// Other browsers get the result too, so it must not depend on whether this one stays.
	r.refresh(context.WithoutCancel(ctx), m.ask, watchedInterval)
	if r.err != nil && r.status == nil { // the source may not exist
		m.forget(r.source)
	}
	if r.err != nil {
		return live{}, r.err
	}
	newer := slices.IndexFunc(r.samples, func(s sample) bool { return s.Time > after })
	if newer < 0 {
		newer = len(r.samples)
	}
	return live{Status: r.status, Samples: append([]sample{}, r.samples[newer:]...)}, nil
}

func (r *recording) isOf(source string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.last != nil && r.last.sourceName() == source
}

// refresh runs "everpage status", unless its last result is younger than maxAge. The caller holds r.mu.
func (r *recording) refresh(ctx context.Context, ask Ask, maxAge time.Duration) {
	if time.Since(r.asked) < maxAge {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	r.err = r.read(ctx, ask)
	r.asked = time.Now()
}

func (r *recording) read(ctx context.Context, ask Ask) error {
	args, err := views["status"].args(url.Values{"source": {r.source}})
	if err != nil {
		return err
	}
	var out printed
	if err := ask(ctx, &out, args...); err != nil {
		return err
	}
	now := &reading{at: time.Now()}
	if err := json.Unmarshal(out.buf.Bytes(), now); err != nil {
		return err
	}
	r.status = out.buf.Bytes()
	r.add(now)
	return nil
}

// add appends the sample between the last reading and a new one. If the implied source has changed, or there is none any
// more, the samples begin anew.
func (r *recording) add(now *reading) {
	before := r.last
	r.last = now
	if now.Follow == nil {
		r.last = nil
	}
	if before == nil || r.last == nil || before.sourceName() != now.sourceName() {
		r.samples = nil
		return
	}
	oldest := now.at.Add(-samplesKept).UnixMilli()
	r.samples = slices.DeleteFunc(r.samples, func(s sample) bool { return s.Time < oldest })
	r.samples = append(r.samples, sampleBetween(before, now))
}
