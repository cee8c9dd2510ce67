package archive

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"

	"everpage/backup/store"
	"everpage/wal"
	"everpage/wal/pg"
)

// Source reads a history's WAL out of the store, for a wal.Reader. The segment that comes next is read ahead. It is not
// safe for concurrent use. The caller must close it.
type Source struct {
	ctx     context.Context
	cancel  context.CancelFunc
	store   store.Store
	inv     *Inventory
	history wal.History
	dir     string

	jobs    int    // the most segments that are read ahead
	aheadTo pg.LSN // no WAL from here on is read ahead

	open   segment
	opened int                  // segments so far
	ahead  map[key]chan segment // downloads that have begun
}

type segment struct {
	key   key
	start pg.LSN
	file  *os.File // its WAL from start on
	err   error
}

func (g *segment) close() {
	if g.file != nil {
		g.file.Close()
		g.file = nil
	}
}

// NewSource returns a Source for the WAL in inv along history. It buffers two segments at a time in unlinked files in
// dir.
func NewSource(ctx context.Context, s store.Store, inv *Inventory, history wal.History, dir string) *Source {
	ctx, cancel := context.WithCancel(ctx)
	return &Source{ctx: ctx, cancel: cancel, store: s, inv: inv, history: history, dir: dir,
		jobs: 1, aheadTo: ^pg.LSN(0), ahead: map[key]chan segment{}}
}

// Close stops reading ahead.
func (s *Source) Close() {
	s.cancel()
	s.open.close()
	s.dropAhead()
}

func (s *Source) dropAhead() {
	for _, loaded := range s.ahead {
		g := <-loaded
		g.close()
	}
	clear(s.ahead)
}

// ReadWAL implements wal.Source.
func (s *Source) ReadWAL(p []byte, at pg.LSN) (int, error) {
	tli, end := s.inv.best(s.history, at)
	if tli == 0 {
		return 0, &wal.EndError{LSN: at, Reason: fmt.Sprintf("the archive in %s has no WAL at that position", s.store)}
	}
	k := key{tli, s.inv.ID.SegmentSize.Number(at)}
	if s.open.file == nil || s.open.key != k {
		g, err := s.segment(k, end)
		if err != nil {
			return 0, err
		}
		s.open = g
	}
	p = p[:min(uint64(len(p)), uint64(end-at))]
	return s.open.file.ReadAt(p, int64(at-s.open.start))
}

// segment takes what was read ahead, or reads now. end is where its WAL ends.
func (s *Source) segment(k key, end pg.LSN) (segment, error) {
	s.opened++
	loaded, begun := s.ahead[k]
	if !begun {
		s.dropAhead()
	}
	delete(s.ahead, k)
	s.open.close()
	s.readAhead(end)
	if begun {
		if g := <-loaded; g.err == nil {
			return g, nil
		}
	}
	g := s.load(k)
	return g, g.err
}

// maxAheadBytes bounds the files of the segments that are read ahead, unless one is larger.
const maxAheadBytes = 1 << 30

// readAhead begins to download the segments from an LSN on. Their number starts at one and grows quickly, so that a
// reader that stops early wastes little.
func (s *Source) readAhead(at pg.LSN) {
	size := s.inv.ID.SegmentSize
	for range min(s.jobs, s.opened*s.opened, max(maxAheadBytes/int(size), 1)) {
		tli, end := s.inv.best(s.history, at)
		if tli == 0 || at >= s.aheadTo {
			return
		}
		k := key{tli, size.Number(at)}
		if s.ahead[k] == nil {
			loaded := make(chan segment, 1)
			s.ahead[k] = loaded
			go func() { loaded <- s.load(k) }()
		}
		at = end
	}
}

// load reads a segment from its start as far as the archive has it.
func (s *Source) load(k key) segment {
	g := segment{key: k, start: s.inv.ID.SegmentSize.Start(k.number)}
	if g.file, g.err = newScratch(s.dir); g.err != nil {
		return g
	}
	w := &joiner{file: g.file}
	objects := s.inv.cover(k)
	reader := newPrefetcher(s.ctx, s.store, s.inv.ID, objects)
	defer reader.close()
	for _, o := range objects {
		w.at = int64(o.from)
		g.err = reader.next(w)
		if g.err == nil && w.differs {
			g.err = fmt.Errorf("%w: pieces of segment %s differ at %s", ErrDiverged, s.inv.ID.segmentName(k.timeline, k.number), g.start+pg.LSN(w.where))
		}
		if g.err != nil {
			g.close()
			return g
		}
	}
	return g
}

// joiner writes pieces into one file. They may overlap: whoever took over an archive uploads again what he isn't sure of. What is there already is compared.
type joiner struct {
	file    *os.File
	at, end int64
	differs bool
	where   int64
	buf     []byte
}

func (w *joiner) Write(p []byte) (int, error) {
	total := len(p)
	if n := min(w.end-w.at, int64(len(p))); n > 0 {
		w.buf = slices.Grow(w.buf[:0], int(n))[:n]
		if _, err := w.file.ReadAt(w.buf, w.at); err != nil {
			return 0, err
		}
		for i := range w.buf {
			if w.buf[i] != p[i] && !w.differs {
				w.differs, w.where = true, w.at+int64(i)
			}
		}
		p, w.at = p[n:], w.at+n
	}
	n, err := w.file.WriteAt(p, w.at)
	w.at += int64(n)
	w.end = max(w.end, w.at)
	if err != nil {
		return total - len(p) + n, err
	}
	return total, nil
}

func read(ctx context.Context, w io.Writer, s store.Store, id ID, o object) error {
	r, err := s.Get(ctx, o.name, 0, -1)
	if err != nil {
		return err
	}
	defer r.Close()
	return decompress(w, id, o, r)
}
