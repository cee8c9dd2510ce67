package chunk

import (
	"maps"
	"slices"
	"sync"
	"time"

	"everpage/wal/pg"
)

// This file records the pages whose redo has failed, which only a read can discover. The list is a hint: it may be
// incomplete, and a listed page may be readable at another LSN, so DamagedPages reads each one again.

// maxRedoFailures limits the list. More entries would not help to diagnose the problem.
const maxRedoFailures = 10_000

// redoFailuresFile preserves the list across restarts.
const redoFailuresFile = "BROKEN"

// redoFailuresEvery is the minimum interval at which reads rewrite the file.
const redoFailuresEvery = time.Second

// redoFailures is the set of those pages. mu guards all fields, and is held while the file is written.
type redoFailures struct {
	mu    sync.Mutex
	pages map[redoFailure]struct{}
	dirty bool
	saved time.Time
}

type redoFailure struct {
	Branch uint32
	Key    pg.PageKey
}

func (s *Store) addRedoFailure(branch uint32, key pg.PageKey) {
	b := &s.redoFailures
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.pages == nil {
		b.pages = map[redoFailure]struct{}{}
	}
	if _, known := b.pages[redoFailure{branch, key}]; known || len(b.pages) >= maxRedoFailures {
		return
	}
	b.pages[redoFailure{branch, key}] = struct{}{}
	b.dirty = true
	if time.Since(b.saved) >= redoFailuresEvery {
		s.writeRedoFailures()
	}
}

// writeRedoFailures saves the list if it has changed. redoFailures.mu must be held.
func (s *Store) writeRedoFailures() {
	b := &s.redoFailures
	if !b.dirty {
		return
	}
	b.saved = time.Now()
	if err := s.writeHint(redoFailuresFile, slices.Collect(maps.Keys(b.pages))); err != nil {
		s.log.Warn("could not save the list of unreadable pages", "err", err)
		return
	}
	b.dirty = false
}

// saveRedoFailures saves the list during Close.
func (s *Store) saveRedoFailures() {
	s.redoFailures.mu.Lock()
	defer s.redoFailures.mu.Unlock()
	s.writeRedoFailures()
}

// loadRedoFailures loads the list during Open. It ignores errors, since reads will find the pages again.
func (s *Store) loadRedoFailures() {
	var list []redoFailure
	if !s.readHint(redoFailuresFile, &list) {
		return
	}
	s.redoFailures.pages = map[redoFailure]struct{}{}
	for _, p := range list[:min(len(list), maxRedoFailures)] {
		s.redoFailures.pages[p] = struct{}{}
	}
}

// of lists the pages of a lineage in key order.
func (b *redoFailures) of(branch uint32) (keys []pg.PageKey) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for p := range b.pages {
		if p.Branch == branch {
			keys = append(keys, p.Key)
		}
	}
	slices.SortFunc(keys, pg.PageKey.Compare)
	return keys
}
