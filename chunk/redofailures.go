package chunk

import (
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"everpage/wal/pg"
)

// maxRedoFailures bounds how many pages are remembered. Whoever has more has been told enough.
const maxRedoFailures = 10_000

// redoFailuresFile lists them, so that they are known after a start, too.
const redoFailuresFile = "BROKEN"

// redoFailuresEvery is how often the list is written at most while reads find more.
const redoFailuresEvery = time.Second

// redoFailures remembers pages of which a read saw that redo of a version fails. Nothing in the tables tells that: whether a version can be made shows when it is
// made. What is here need not be broken at another LSN, and is asked again.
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

// writeRedoFailures writes the list. Under redoFailures.mu.
func (s *Store) writeRedoFailures() {
	b := &s.redoFailures
	if !b.dirty {
		return
	}
	b.saved = time.Now()
	text, err := json.Marshal(slices.Collect(maps.Keys(b.pages)))
	if err == nil {
		err = writeFile(s.fs, s.opt.Dir, redoFailuresFile, string(text))
	}
	if err != nil {
		s.log.Warn("could not save the list of unreadable pages", "err", err)
		return
	}
	b.dirty = false
}

// saveRedoFailures writes the list at the end.
func (s *Store) saveRedoFailures() {
	s.redoFailures.mu.Lock()
	defer s.redoFailures.mu.Unlock()
	s.writeRedoFailures()
}

// loadRedoFailures reads the list, if there is one. One that can't be read is as good as none: reads find the pages again.
func (s *Store) loadRedoFailures() {
	f, err := s.fs.Open(s.fs.PathJoin(s.opt.Dir, redoFailuresFile))
	if err != nil {
		return
	}
	defer f.Close()
	var list []redoFailure
	if json.NewDecoder(f).Decode(&list) != nil {
		return
	}
	s.redoFailures.pages = map[redoFailure]struct{}{}
	for _, p := range list[:min(len(list), maxRedoFailures)] {
		s.redoFailures.pages[p] = struct{}{}
	}
}

// of lists the pages of a branch in key order.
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
