package overlay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// nodes has a history that is unrelated to what the overlay's user writes, which is the hardest case for Advance.
type nodes struct {
	mu      sync.Mutex
	changed map[pg.LSN]map[pg.RelFileLocator][]pg.LSN // for each base, when each block last changed
	last    pg.LSN
	origin  *served
	damaged int // number of replicas, out of two, that return other bytes
}

func fileOf(rel pg.Oid) pg.RelFileLocator {
	return pg.RelFileLocator{Spc: pg.DefaultTablespace, DB: 5, Rel: rel}
}

func (n *nodes) ReadPages(_ context.Context, at Base, fork pg.RelFork, blocks []pg.BlockNumber, dst []byte, accept func([]byte) bool) error {
	if n.origin.during != nil {
		defer n.origin.during()
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	changed := n.changed[at.LSN][fork.RelFileLocator]
	for i, block := range blocks {
		if int(block) >= len(changed) {
			return fmt.Errorf("%s has no block %d at %s", fork, block, at.LSN)
		}
		page := pageAt(dst, i)
		for replica := 0; ; replica++ {
			if replica == 2 {
				return errors.New("no replica has the expected page")
			}
			copy(page, servedPage(fork, block, changed[block]))
			if replica < n.damaged {
				page[100]++
			}
			if accept == nil || accept(page) {
				break
			}
		}
	}
	return nil
}

func (n *nodes) sizes(at pg.LSN) Sizes {
	n.mu.Lock()
	defer n.mu.Unlock()
	sizes := Sizes{}
	for file, blocks := range n.changed[at] {
		sizes[file] = pg.BlockNumber(len(blocks))
	}
	return sizes
}

// move invents a later base, and forgets all others but the current one.
func (n *nodes) move(r *rand.Rand, from pg.LSN) Move {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.last++
	m := Move{To: Base{LSN: n.last}, Sizes: Sizes{}, Changed: map[pg.RelFileLocator][]pg.BlockNumber{}}
	next := map[pg.RelFileLocator][]pg.LSN{}
	for _, rel := range []pg.Oid{16384, 16385, 16386, 20000} {
		file := fileOf(rel)
		blocks := make([]pg.LSN, min(r.IntN(40), 14))
		copy(blocks, n.changed[from][file])
		for block := range blocks {
			if blocks[block] == 0 || r.IntN(6) == 0 {
				blocks[block] = n.last
				m.Changed[file] = append(m.Changed[file], pg.BlockNumber(block))
			}
		}
		next[file] = blocks
		m.Sizes[file] = pg.BlockNumber(len(blocks))
	}
	n.changed = map[pg.LSN]map[pg.RelFileLocator][]pg.LSN{from: n.changed[from], n.last: next}
	return m
}

func newEvictingModel(t *testing.T, r *rand.Rand, hintBits bool) *model {
	m := newModel(t, r)
	first := map[pg.RelFileLocator][]pg.LSN{}
	for _, rel := range m.dir.rels.list {
		first[rel.RelFileLocator] = slices.Repeat([]pg.LSN{modelLSN}, int(rel.Blocks))
	}
	m.nodes = &nodes{changed: map[pg.LSN]map[pg.RelFileLocator][]pg.LSN{modelLSN: first}, last: modelLSN, origin: m.pages}
	m.origin.Limit = 1
	m.origin.HintBits = hintBits
	m.must(m.dir.Close())
	m.open()
	return m
}

func (m *model) evict(pages int) int64 {
	m.Helper()
	freed, err := m.dir.Evict(m.Context(), m.nodes.sizes(m.dir.Base().LSN), int64(pages)*pg.BlockSize)
	m.must(err)
	return freed
}

func (m *model) advance() {
	m.Helper()
	m.must(m.dir.Advance(m.Context(), m.nodes.move(m.r, m.dir.Base().LSN)))
}

// interfere changes files during the next request to the nodes.
func (m *model) interfere() {
	m.pages.during = func() {
		m.pages.during = nil
		for _, p := range slices.Sorted(maps.Keys(m.names)) {
			n := m.names[p]
			switch action := m.r.IntN(12); {
			case n.now == nil:
			case action < 6:
				m.write(p, n.now)
			case action < 8:
				m.truncate(p, n.now)
			case action < 9:
				m.must(m.dir.Remove(p))
				n.before, n.now = append(n.before, n.now), nil
			}
		}
	}
}

// crashDuring loses the power before a random fsync of fn, or else after it.
func (m *model) crashDuring(fn func()) {
	var found *memDisk
	m.disk.beforeSync = func() {
		if found == nil && m.r.IntN(5) == 0 {
			found = m.disk.crashed(m.r)
		}
	}
	fn()
	if found == nil {
		found = m.disk.crashed(m.r)
	}
	m.dir.cache.close()
	m.disk = found
	m.open()
	m.find()
}

// Evictions and moves of the base change no byte, whatever is written meanwhile and whenever the power is lost.
func TestEvictionBesideAModel(t *testing.T) {
	r := randtest.New(t)
	var freed int64
	for round := range 60 {
		m := newEvictingModel(t, r, round%4 == 0)
		background := func() {
			if r.IntN(3) == 0 {
				m.advance()
			} else {
				freed += m.evict(1 + r.IntN(30))
			}
		}
		for range 150 {
			switch r.IntN(24) {
			case 0, 1, 2:
				background()
				m.same()
			case 3, 4:
				m.interfere()
				background()
				m.pages.during = nil
			case 5:
				m.crashDuring(background)
			case 6:
				m.crashDuring(func() {})
			case 7:
				m.dir.LimitCache(int64(r.IntN(40)) * pg.BlockSize)
			default:
				m.step()
			}
		}
		m.must(m.dir.Hydrate(t.Context(), nil))
		for p, n := range m.names {
			if got, _ := readFile(m.disk, p); n.now != nil && !bytes.Equal(got, n.now.data) {
				t.Fatalf("after hydration, the plain file %s differs at %d", p, differ(got, n.now.data))
			}
		}
		m.crashDuring(func() {})
		if _, err := m.dir.Evict(t.Context(), nil, 1); !errors.Is(err, ErrNoEviction) {
			t.Fatalf("eviction after hydration: %v", err)
		}
	}
	if freed < 1000*pg.BlockSize {
		t.Errorf("only %d pages were evicted", freed/pg.BlockSize)
	}
}

// Each writer owns half a page, and must read what it wrote last while pages are evicted and the base moves.
func TestEvictionUnderConcurrentUse(t *testing.T) {
	m := newEvictingModel(t, randtest.New(t), false)
	m.dir.workers = backgroundWorkers
	const p = "base/5/16384"
	_, f, err := m.dir.Lookup(p)
	m.must(err)
	ctx, stop := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stop()
	for half := range 6 {
		offset := int64(half) * blockSize
		want := slices.Clone(m.names[p].now.data[offset : offset+blockSize])
		writers.Go(func() {
			got := make([]byte, blockSize)
			for i := 0; ctx.Err() == nil; i++ {
				runtime.Gosched()
				if _, err := f.ReadAt(got, offset); err != nil || !bytes.Equal(got, want) {
					t.Errorf("offset %d differs at %d: %v", offset, differ(got, want), err)
					return
				}
				if i%(3+half) > 0 {
					continue
				}
				want[200]++
				if _, err := f.WriteAt(want, offset); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for freed := int64(0); freed < 300*pg.BlockSize && !t.Failed(); {
		freed += m.evict(7)
		m.advance()
	}
}

func TestEvictedPageIsRightOrAnError(t *testing.T) {
	m := newEvictingModel(t, randtest.New(t), false)
	const p = "base/5/16384"
	m.dir.LimitCache(0)
	m.with(p, func(f *File) {
		_, err := f.WriteAt([]byte("not in the WAL"), 500)
		m.must(err)
		if freed := m.evict(1); freed != pg.BlockSize {
			t.Fatalf("freed %d bytes", freed)
		}
		got := make([]byte, 14)
		m.nodes.damaged = 1
		if _, err := f.ReadAt(got, 500); err != nil || string(got) != "not in the WAL" {
			t.Errorf("with one intact replica: %q, %v", got, err)
		}
		m.nodes.damaged = 2
		if _, err := f.ReadAt(got, 500); !errors.Is(err, syscall.EIO) {
			t.Errorf("with no intact replica: %q, %v", got, err)
		}
	})
}

func TestDifferencesDoNotAccumulate(t *testing.T) {
	m := newEvictingModel(t, randtest.New(t), false)
	m.with("base/5/16384", func(f *File) {
		for i := range 200 {
			_, err := f.WriteAt(fmt.Append(nil, "version ", i), 500)
			m.must(err)
			m.evict(1)
		}
		if size := m.dir.log.total; size > 4*m.dir.log.leastFile {
			t.Errorf("the differences of one page take %d bytes", size)
		}
	})
}

// PostgreSQL panics if an fsync fails, so hydration must not delete a map that a Sync is about to write.
func TestSyncWhileAFileIsDetached(t *testing.T) {
	m := newModel(t, randtest.New(t))
	s, _ := m.dir.rels.segmentOf("base/5/16384")
	f, err := m.dir.complete(t.Context(), s, nil, func(int64) {})
	m.must(err)
	m.with("base/5/16384", func(*File) {
		_, err := f.WriteAt(make([]byte, pg.BlockSize), 7*pg.BlockSize)
		m.must(err)
		detached := make(chan error, 1)
		m.disk.beforeSync = func() {
			m.disk.beforeSync = nil
			go func() { detached <- m.dir.detach([]*File{f}) }()
			select {
			case err := <-detached:
				detached <- err
			case <-time.After(100 * time.Millisecond): // it waits for this Sync, as it should
			}
		}
		m.must(f.Sync(true))
		m.must(<-detached)
	})
}

func TestMostMissedRangeComesFirst(t *testing.T) {
	m := newMisses()
	for _, block := range []pg.BlockNumber{1, 300, 301, 302, 130, 131} {
		m.add(segment{}, block)
	}
	var order []pg.BlockNumber
	for r, ok := m.take(); ok; r, ok = m.take() {
		order = append(order, r.start)
		m.add(r.segment, r.start) // it is being fetched
	}
	if want := []pg.BlockNumber{256, 128, 0}; !slices.Equal(order, want) {
		t.Errorf("ranges %v, want %v", order, want)
	}
}

// countingDisk counts the operations by name.
type countingDisk struct {
	disk
	operations int
}

func (d *countingDisk) open(name string, flag int, mode fs.FileMode) (file, error) {
	d.operations++
	return d.disk.open(name, flag, mode)
}

func (d *countingDisk) lstat(name string) (syscall.Stat_t, error) {
	d.operations++
	return d.disk.lstat(name)
}

// Files whose pages are all evicted cost a later pass nothing, unless they have changed.
func TestPassIgnoresUnchangedFiles(t *testing.T) {
	m := newEvictingModel(t, randtest.New(t), false)
	for _, p := range []string{"base/5/16384", "base/5/16385"} {
		m.with(p, func(f *File) { m.must(f.fetch(t.Context(), 0, 3)) })
	}
	move := Move{To: m.dir.Base(), Sizes: m.nodes.sizes(modelLSN)}
	pass := func() {
		m.must(m.dir.Advance(t.Context(), move))
		m.evict(100)
		_, err := m.dir.RemoteBytes()
		m.must(err)
	}
	pass()
	counting := &countingDisk{disk: m.dir.disk}
	m.dir.disk = counting
	pass()
	if counting.operations != 1 {
		t.Errorf("%d operations, want only the one for the base", counting.operations)
	}
}
