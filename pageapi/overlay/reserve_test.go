package overlay

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"sync"
	"syscall"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// smallDisk is a memDisk with a capacity. While it is contested, a server takes all that is free whenever anything is synced.
type smallDisk struct {
	*memDisk

	mu        sync.Mutex
	blocks    map[*inode]map[int64]bool // that were allocated since it became small
	available int64                     // blocks
	contested bool
}

type smallFile struct {
	file
	disk  *smallDisk
	inode *inode
}

func (d *smallDisk) open(name string, flag int, mode fs.FileMode) (file, error) {
	f, err := d.memDisk.open(name, flag, mode)
	if err != nil {
		return nil, err
	}
	small := smallFile{f, d, f.(*memFile).n}
	if flag&os.O_TRUNC != 0 {
		return small, small.Truncate(0)
	}
	return small, nil
}

func (d *smallDisk) space() (free, all uint64, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return uint64(d.available * blockSize), 1 << 30, nil
}

func (f smallFile) WriteAt(p []byte, offset int64) (int, error) {
	d := f.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.blocks[f.inode] == nil {
		d.blocks[f.inode] = map[int64]bool{}
	}
	for block := offset / blockSize; block*blockSize < offset+int64(len(p)); block++ {
		if d.blocks[f.inode][block] {
			continue
		}
		if d.available == 0 {
			return 0, syscall.ENOSPC
		}
		d.available--
		d.blocks[f.inode][block] = true
	}
	return f.file.WriteAt(p, offset)
}

func (f smallFile) release(from, to int64) {
	d := f.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	for block := range d.blocks[f.inode] {
		if block*blockSize >= from && block*blockSize < to {
			delete(d.blocks[f.inode], block)
			d.available++
		}
	}
}

func (f smallFile) Truncate(size int64) error {
	f.release(size, 1<<62)
	return f.file.Truncate(size)
}

func (f smallFile) punch(offset, n int64) error {
	f.release(offset, offset+n)
	return f.file.punch(offset, n)
}

const testReserve = 1 << 20

// newFullModel has a reserve, 7 local pages, and no free space.
func newFullModel(t *testing.T) (*model, *smallDisk) {
	m := newEvictingModel(t, randtest.New(t), false)
	m.must(m.dir.Close())
	small := &smallDisk{memDisk: m.disk, blocks: map[*inode]map[int64]bool{}, available: 1000}
	var err error
	m.dir, err = open(small, m.origin, m.pages, Options{Remote: m.nodes})
	m.must(err)
	m.dir.workers = 1
	m.dir.LimitCache(0)
	m.with("base/5/16384", func(f *File) { m.must(f.fetch(t.Context(), 0, 7)) })
	m.must(m.dir.Reserve(testReserve))
	small.available = 0
	m.disk.beforeSync = func() {
		if small.contested {
			small.available = 0
		}
	}
	return m, small
}

func TestEvictionBeginsOnAFullDisk(t *testing.T) {
	m, small := newFullModel(t)
	small.contested = true
	if used, err := m.dir.Used(); err != nil || used >= testReserve {
		t.Errorf("the reserve counts toward the limit: %d bytes are used: %v", used, err)
	}
	if err := m.dir.Flush(); !errors.Is(err, syscall.ENOSPC) || m.dir.reserve.size() != testReserve {
		t.Errorf("other work has used the reserve: %v", err)
	}
	move := Move{To: Base{LSN: modelLSN + 1}, Sizes: m.nodes.sizes(modelLSN), Changed: map[pg.RelFileLocator][]pg.BlockNumber{fileOf(16385): {1}}}
	m.nodes.changed[move.To.LSN] = m.nodes.changed[modelLSN]
	m.must(m.dir.Advance(t.Context(), move))
	if freed := m.evict(8); freed != 8*pg.BlockSize {
		t.Errorf("freed %d pages", freed/pg.BlockSize)
	}
	m.same()

	used := m.dir.reserve.size()
	small.contested = false
	small.available = startRoom/blockSize + 1
	m.must(m.dir.Reserve(testReserve))
	if size := m.dir.reserve.size(); size != used+blockSize {
		t.Errorf("with one block to spare, the reserve has grown from %d to %d bytes", used, size)
	}
	small.available = 1000
	m.must(m.dir.Reserve(testReserve))
	if size := m.dir.reserve.size(); size != testReserve {
		t.Errorf("with room, the reserve has %d bytes", size)
	}
	m.must(m.dir.StopEvicting())
	if size := m.dir.reserve.size(); size > 0 {
		t.Errorf("after the end of eviction, the reserve has %d bytes", size)
	}
}

// A server that goes on writing during an outage must not get the reserve through sweeps that free nothing.
func TestFutileSweepsLeaveMostOfTheReserve(t *testing.T) {
	m, small := newFullModel(t)
	small.contested = true
	m.lose(0, 1, 2, 3, 4, 5, 6)
	m.with("base/5/16384", func(f *File) {
		for i := range int64(4000) {
			m.must(f.Truncate((8 + i) * pg.BlockSize)) // so that its map is replaced
			m.dir.unreadable.since = m.dir.unreadable.since.Add(-retryUnreadableAfter)
			if _, err := m.dir.Evict(t.Context(), m.nodes.sizes(modelLSN), 1); ignoreFull(err) != nil {
				t.Fatal(err)
			}
		}
	})
	if size := m.dir.reserve.size(); size != testReserve/4*3 {
		t.Errorf("the reserve has %d bytes", size)
	}
}

func TestReserveMakesRoomToStart(t *testing.T) {
	m, small := newFullModel(t)
	for range 2 {
		var err error
		m.dir, err = open(small, m.origin, m.pages, Options{Remote: m.nodes})
		m.must(err)
	}
	if free, size := m.dir.reserve.free(), m.dir.reserve.size(); free != startRoom || size != testReserve-startRoom {
		t.Errorf("%d bytes are free, and the reserve has %d", free, size)
	}
}

func TestReserveDoesNotOutliveItsOverlay(t *testing.T) {
	m := &model{T: t}
	for _, end := range []func(string, int) error{Dissolve, Abandon} {
		dir := t.TempDir()
		m.must(os.Mkdir(path.Join(dir, metaDir), 0o700))
		m.must(os.Mkdir(path.Join(dir, "global"), 0o700))
		for _, name := range []string{originFile, datadir.ControlPath, reserveFile} {
			m.must(os.WriteFile(path.Join(dir, name), []byte(`{"format": 2}`), 0o600))
		}
		m.must(end(dir, os.Geteuid()))
		if _, err := os.Stat(path.Join(dir, reserveFile)); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the reserve is left: %v", err)
		}
	}
}
