package overlay

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// served are pages that tell whose they are. during is called in the middle of each read.
type served struct {
	during func()
	reads  int
}

func (s *served) ReadBlocks(_ context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error {
	s.reads++
	for i := 0; i < len(dst); i += pg.BlockSize {
		copy(dst[i:], servedPage(fork, first+pg.BlockNumber(i/pg.BlockSize), at))
	}
	if s.during != nil {
		s.during()
	}
	return nil
}

func servedPage(fork pg.RelFork, block pg.BlockNumber, at pg.LSN) []byte {
	p := bytes.Repeat(fmt.Appendf(nil, "%s %6d.", fork, block), pg.BlockSize/8)[:pg.BlockSize]
	binary.LittleEndian.PutUint32(p, uint32(at>>32))
	binary.LittleEndian.PutUint32(p[4:], uint32(at))
	return p
}

// model is what a directory must be. After a loss of power it may be any of several things.
type model struct {
	*testing.T
	r     *rand.Rand
	disk  *memDisk
	pages *served
	dir   *Dir
	names map[string]*name

	origin Origin
	nodes  *nodes // of an overlay that evicts
}

// name is what may be at a path.
type name struct {
	now    *content   // nil: nothing
	before []*content // after a crash also one of these, since the directory was not synced
}

// content is a file: as it is, and what its blocks and its size may be after a crash.
type content struct {
	data   []byte
	sizes  map[int]bool
	blocks []map[uint64]bool
}

var seed = maphash.MakeSeed()

func hash(b []byte) uint64 {
	var whole [blockSize]byte
	copy(whole[:], b)
	return maphash.Bytes(seed, whole[:])
}

func newContent(data []byte) *content {
	c := &content{data: data}
	c.settle()
	return c
}

// settle notes that all is durable.
func (c *content) settle() {
	c.sizes, c.blocks = map[int]bool{len(c.data): true}, nil
	c.note(false)
}

// note adds what the file is now to what it may be.
func (c *content) note(zeros bool) {
	c.sizes[len(c.data)] = true
	for i := 0; i*blockSize < len(c.data); i++ {
		if i == len(c.blocks) {
			c.blocks = append(c.blocks, map[uint64]bool{})
			if zeros { // the file was made longer, but its data is not there yet
				c.blocks[i][hash(nil)] = true
			}
		}
		c.blocks[i][hash(c.data[i*blockSize:min(len(c.data), (i+1)*blockSize)])] = true
	}
}

// may tells whether a file found after a crash is one that this may have become.
func (c *content) may(found []byte) bool {
	if !c.sizes[len(found)] {
		return false
	}
	for i := 0; i*blockSize < len(found); i++ {
		if i >= len(c.blocks) || !c.blocks[i][hash(found[i*blockSize:min(len(found), (i+1)*blockSize)])] {
			return false
		}
	}
	return true
}

const modelLSN = 0x1234567890

// newModel has two relations of some pages, one of which reaches into a second segment, and an empty one.
func newModel(t *testing.T, r *rand.Rand) *model {
	m := &model{T: t, r: r, disk: newMemDisk(), pages: &served{}, names: map[string]*name{}}
	m.origin = Origin{Format: logFormat, LSN: modelLSN, Major: 15}
	rels := relations{major: 15}
	for rel, blocks := range map[pg.Oid]pg.BlockNumber{16384: 7, 16385: 3, 16386: 0} {
		fork := pg.RelFork{Spc: pg.DefaultTablespace, DB: 5, Rel: rel}
		rels.list = append(rels.list, datadir.Relation{RelFork: fork, Blocks: blocks})
		var data []byte
		for b := range blocks {
			data = append(data, servedPage(fork, b, modelLSN)...)
		}
		m.names[rels.major.RelationPath(fork, 0)] = &name{now: newContent(data)}
	}
	slices.SortFunc(rels.list, func(a, b datadir.Relation) int { return compareForks(a.RelFork, b.RelFork) })
	for _, n := range []string{"base/5/16384_vm", "base/5/20000", "base/5/file"} {
		m.names[n] = &name{}
	}
	origin, err := json.Marshal(m.origin)
	for _, dir := range []string{"global", "base", "base/5"} {
		err = errors.Join(err, m.disk.mkdir(dir, 0))
	}
	m.must(err)
	m.must(m.disk.syncDir("."))
	m.must(m.disk.syncDir("base"))
	m.must(writeMeta(m.disk, []byte("control"), origin, nil))
	m.must(replaceFile(m.disk, relationsFile, rels.encode()))
	m.open()
	return m
}

func (m *model) must(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

func (m *model) open() {
	m.Helper()
	var err error
	m.dir, err = open(m.disk, m.origin, m.pages, Options{Remote: m.nodes})
	m.must(err)
	m.dir.log.leastFile = 512 // so that the log has several files, and is compacted
	m.dir.workers = 1         // so that a seed repeats a run
}

// crash loses the power, and opens what is left.
func (m *model) crash() {
	m.Helper()
	m.disk = m.disk.crashed(m.r)
	m.open()
}

// with calls fn with an open file.
func (m *model) with(p string, fn func(*File)) {
	m.Helper()
	_, f, err := m.dir.Lookup(p)
	m.must(err)
	defer m.dir.Release(f)
	m.must(f.with(func() error { fn(f); return nil }))
}

func (m *model) read(p string) []byte {
	m.Helper()
	var data []byte
	m.with(p, func(f *File) {
		st, err := f.Stat()
		m.must(err)
		data = make([]byte, st.Size)
		if n, err := f.ReadAt(data, 0); n != len(data) || err != nil && err != io.EOF {
			m.Fatalf("%s: %d of %d bytes: %v", p, n, len(data), err)
		}
	})
	return data
}

// writeAt writes to a file without telling the model.
func (m *model) writeAt(p string, data []byte, offset int64) {
	m.Helper()
	m.with(p, func(f *File) {
		_, err := f.WriteAt(data, offset)
		m.must(err)
	})
}

func (m *model) write(p string, c *content) {
	m.Helper()
	piece := []int{2048, 4096, pg.BlockSize}[m.r.IntN(3)]
	at, n := piece*m.r.IntN(10*pg.BlockSize/piece), piece*(1+m.r.IntN(4))
	if at+n > len(c.data) {
		n += (at + n) % blockSize // sizes are whole blocks, so that each block is old or new
	}
	data := bytes.Repeat(fmt.Appendf(nil, "written %08x ", m.r.Uint32()), n/16)[:n]
	for i := 0; i < n; i += 2048 {
		clear(data[i : i+8]) // an old LSN lets the page be evicted
	}
	m.writeAt(p, data, int64(at))
	if at+n > len(c.data) {
		c.data = append(c.data, make([]byte, at+n-len(c.data))...)
	}
	copy(c.data[at:], data)
	c.note(true)
}

func (m *model) truncate(p string, c *content) {
	m.Helper()
	size := blockSize * m.r.IntN(20)
	_, f, err := m.dir.Lookup(p)
	m.must(err)
	m.must(f.Truncate(int64(size)))
	m.dir.Release(f)
	old := len(c.data)
	c.data = append(c.data[:min(old, size)], make([]byte, max(size-old, 0))...)
	for i := size / blockSize; i < len(c.blocks); i++ { // where it ends now, what was there is zero from now on
		c.blocks[i][hash(nil)] = true
	}
	c.note(true)
}

// leave has others use the disk, but for some of 100 bytes.
func (m *model) leave(free int) {
	m.disk.mu.Lock()
	m.disk.free = free
	m.disk.mu.Unlock()
	m.dir.cache.mu.Lock()
	defer m.dir.cache.mu.Unlock()
	m.dir.cache.checkSpace()
}

// step does something at random, to the directory and to the model.
func (m *model) step() {
	m.Helper()
	all := slices.Sorted(maps.Keys(m.names))
	p := all[m.r.IntN(len(all))]
	n := m.names[p]
	if n.now == nil {
		if m.r.IntN(3) == 0 {
			f, err := m.dir.Create(p, 0o600, 0, 0)
			m.must(err)
			m.dir.Release(f)
			n.before = append(n.before, nil)
			n.now = newContent(nil)
		} else if _, _, err := m.dir.Lookup(p); !errors.Is(err, fs.ErrNotExist) {
			m.Fatalf("%s is there: %v", p, err)
		}
		return
	}
	switch m.r.IntN(16) {
	case 0, 1, 2, 3:
		m.write(p, n.now)
	case 4:
		m.truncate(p, n.now)
	case 5, 6, 7:
		if got := m.read(p); !bytes.Equal(got, n.now.data) {
			m.Fatalf("%s differs at %d of %d bytes, want %d", p, differ(got, n.now.data), len(got), len(n.now.data))
		}
	case 8, 9:
		m.with(p, func(f *File) { m.must(f.Sync(m.r.IntN(2) == 0)) })
		n.now.settle()
	case 10:
		m.must(m.dir.Remove(p))
		n.before, n.now = append(n.before, n.now), nil
	case 11:
		to := all[m.r.IntN(len(all))]
		if to == p {
			return
		}
		m.must(m.dir.Rename(p, to, true))
		m.names[to].before = append(m.names[to].before, m.names[to].now)
		m.names[to].now = n.now
		n.before, n.now = append(n.before, n.now), nil
	case 12:
		m.must(m.dir.SyncDir("base/5"))
		for _, n := range m.names {
			n.before = nil
		}
	case 13: // a page is written while it is fetched
		m.pages.during = func() {
			m.pages.during = nil
			m.write(p, n.now)
		}
		m.with(p, func(f *File) { m.must(f.fetch(m.Context(), 0, 16)) })
		m.pages.during = nil
	case 14: // others need the disk, or not any more
		m.leave(m.r.IntN(30))
	case 15:
		m.must(m.dir.log.compact())
	}
}

func differ(a, b []byte) int {
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			return i
		}
	}
	return min(len(a), len(b))
}

// find takes what there is for what must be there from now on, if it is one of the things that may be.
func (m *model) find() {
	m.Helper()
	list, err := m.dir.ReadDir("base/5")
	m.must(err)
	for p, n := range m.names {
		listed := slices.Contains(list, Name{p[len("base/5/"):], syscall.S_IFREG})
		_, f, err := m.dir.Lookup(p)
		if listed != (err == nil) {
			m.Fatalf("%s: listed %t, looked up: %v", p, listed, err)
		}
		may := append(n.before, n.now)
		if errors.Is(err, fs.ErrNotExist) {
			if !slices.Contains(may, nil) {
				m.Fatalf("%s is lost", p)
			}
			m.names[p] = &name{}
			continue
		}
		m.must(err)
		m.dir.Release(f)
		found := m.read(p)
		if !slices.ContainsFunc(may, func(c *content) bool { return c != nil && c.may(found) }) {
			m.Fatalf("%s has %d bytes that it never had", p, len(found))
		}
		m.names[p] = &name{now: newContent(found)}
	}
}

// A directory does what files do, and after a loss of power each page is one that it was since its last sync.
func TestDirectoryBesideAModel(t *testing.T) {
	r := randtest.New(t)
	for round := range 100 {
		m := newModel(t, r)
		for range 3 {
			for range r.IntN(60) {
				m.step()
			}
			if r.IntN(3) == 0 {
				m.must(m.dir.Close())
				m.open()
				m.same()
				continue
			}
			m.crash()
			m.find()
		}
		if round%3 > 0 {
			continue
		}
		// In the end the directory needs no page server, and is what the files were.
		m.must(m.dir.Hydrate(t.Context(), nil))
		m.same()
		m.pages = nil
		for p, n := range m.names {
			got, err := readFile(m.disk, p)
			if (n.now == nil) != errors.Is(err, fs.ErrNotExist) || (n.now != nil && !bytes.Equal(got, n.now.data)) {
				t.Fatalf("%s has %d bytes that differ: %v", p, len(got), err)
			}
		}
		m.crash()
		m.find()
		if got, err := readFile(m.disk, datadir.ControlPath); err != nil || string(got) != "control" {
			t.Fatalf("pg_control has %q: %v", got, err)
		}
	}
}

// TestFileThatEndsWithinAPage: after a loss of power a file may end within a page of the page servers. What that page
// has behind the end is gone, however the file grows.
func TestFileThatEndsWithinAPage(t *testing.T) {
	const p, end = "base/5/16384", 4*pg.BlockSize + pg.BlockSize/2
	r := randtest.New(t)
	grow := map[string]func(f *File) error{
		"truncated": func(f *File) error { return f.Truncate(6 * pg.BlockSize) },
		"written":   func(f *File) error { _, err := f.WriteAt(make([]byte, pg.BlockSize), 5*pg.BlockSize); return err },
		"allocated": func(f *File) error { return f.AllocateContext(t.Context(), 0, 6*pg.BlockSize, false) },
		"fetched":   func(f *File) error { return errors.Join(f.fetch(t.Context(), 0, 7), f.Truncate(6*pg.BlockSize)) },
	}
	for how, fn := range grow {
		for found := false; !found; {
			m := newModel(t, r)
			m.with(p, func(f *File) {
				_, err := f.WriteAt(make([]byte, pg.BlockSize), 0)
				m.must(errors.Join(err, f.Sync(true), f.Truncate(2*pg.BlockSize)))
				_, err = f.WriteAt(make([]byte, pg.BlockSize/2), end-pg.BlockSize/2)
				m.must(err)
			})
			m.crash() // it may have the size, and not the map
			before := m.read(p)
			if found = len(before) == end && before[end-1] != 0; !found {
				continue
			}
			m.with(p, func(f *File) { m.must(fn(f)) })
			if after := m.read(p); !bytes.Equal(after[:end], before) || !bytes.Equal(after[end:5*pg.BlockSize], make([]byte, pg.BlockSize/2)) {
				t.Errorf("%s: what was behind the end is there again", how)
			}
		}
	}
}

// same checks that all is as it was.
func (m *model) same() {
	m.Helper()
	for p, n := range m.names {
		if n.now == nil {
			continue
		}
		if got := m.read(p); !bytes.Equal(got, n.now.data) {
			m.Fatalf("%s differs at %d of %d bytes, want %d", p, differ(got, n.now.data), len(got), len(n.now.data))
		}
	}
}
