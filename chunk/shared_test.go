package chunk

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// Stores with the same branch, pages, LSNs and file numbers each read their own pages. So does a store that replaces
// another one in its directory.
func TestSharedCachesKeepStoresApart(t *testing.T) {
	fs, shared := vfs.NewMem(), &Shared{}
	const lsn, blocks = 0x1000, 8
	content := func(mark byte) []byte { return bytes.Repeat([]byte{mark}, pg.BlockSize/2) }
	check := func(s *Store, mark byte) {
		t.Helper()
		for block := range pg.BlockNumber(blocks) {
			page := make(pg.Page, pg.BlockSize)
			if err := s.Page(t.Context(), testBranch, testPage(5, block), lsn, page); err != nil || !bytes.HasSuffix(page, content(mark)) {
				t.Fatalf("store %c has %c in block %d, error %v", mark, page[pg.BlockSize-1], block, err)
			}
		}
	}
	create := func(dir string, mark byte) *Store {
		opt := testOptions(fs)
		opt.Dir, opt.Shared = dir, shared
		s, w := openWriter(t, opt)
		page := make(pg.Page, pg.BlockSize)
		page.Init(0)
		copy(page[pg.BlockSize/2:], content(mark))
		page.SetUpper(pg.BlockSize / 2)
		var err error
		for block := range pg.BlockNumber(blocks) {
			err = errors.Join(err, w.Image(testPage(5, block), lsn, Origin{}, page))
		}
		if err := errors.Join(err, w.Commit(Progress{Start: lsn, Consistent: lsn, Readable: lsn, Resume: lsn}), s.Flush()); err != nil {
			t.Fatal(err)
		}
		check(s, mark)
		return s
	}
	first, second := create("first", 'a'), create("second", 'b')
	check(first, 'a')
	if _, err := Open(second.opt); !errors.Is(err, ErrLocked) {
		t.Fatalf("opening a store twice: %v", err)
	}
	check(second, 'b')
	if err := errors.Join(second.Close(), fs.RemoveAll("second")); err != nil {
		t.Fatal(err)
	}
	third := create("second", 'c')
	check(first, 'a')
	if err := errors.Join(third.Close(), first.Close()); err != nil || shared.stores != 0 {
		t.Errorf("%d stores are left, error %v", shared.stores, err)
	}
}

func TestSharedStoresHaveOneReserve(t *testing.T) {
	disk, shared := &smallDisk{FS: vfs.NewMem()}, &Shared{}
	disk.free.Store(1 << 30)
	for _, dir := range []string{"first", "second"} {
		opt := testOptions(disk)
		opt.Dir, opt.Shared, opt.ReserveBytes = dir, shared, 1<<20
		openWriter(t, opt)
		if _, err := disk.Stat(dir + "/RESERVE"); errors.Is(err, os.ErrNotExist) == (dir == "first") {
			t.Errorf("the reserve of the %s store: %v", dir, err)
		}
	}
}

// Several stores that share everything are written, crashed and compared with their models in turn.
func TestSharedStoresMatchTheirModels(t *testing.T) {
	rng, shared := rand.New(rand.NewPCG(randtest.Seed(t), 31)), &Shared{}
	worlds := make([]*world, 3)
	for i := range worlds {
		x := newWorld(t, rng)
		x.opt.Shared = shared
		x.crash()
		x.step()
		x.commit()
		worlds[i] = x
		defer x.close()
	}
	for i := range 600 {
		x := worlds[rng.IntN(len(worlds))]
		x.step()
		x.commit()
		if i%200 == 100 {
			x.flush()
			x.crash()
		}
		if i%50 == 0 {
			x.compareAt(x.randomLSN())
		}
	}
	for _, x := range worlds {
		x.compareAt(x.high)
	}
}
