package chunk

import (
	"bytes"
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// A repeated read in the past loads no block of the tables that were written later, by key or in a scan.
func TestReadsSkipNewerTables(t *testing.T) {
	const tables, pages = 12, 4
	lsnOf := func(table int) pg.LSN { return pg.LSN((table+1)*format.PackBucket + 8*table) }
	opt := testOptions(vfs.NewMem())
	opt.MemtableBytes, opt.PageCacheBytes = 1<<20, -1
	s, w := openWriter(t, opt)
	for i := range tables {
		var err error
		for block := range uint32(pages) {
			err = errors.Join(err, w.Image(testPage(5, block), lsnOf(i), Origin{}, image(lsnOf(i))))
		}
		progress := Progress{Start: lsnOf(0), Consistent: lsnOf(0), Readable: lsnOf(i), Resume: lsnOf(i)}
		if err := errors.Join(err, w.Commit(progress), s.Flush()); err != nil {
			t.Fatal(err)
		}
	}
	key := testPage(5, 0)
	for name, read := range map[string]func(at pg.LSN, dst []byte) error{
		"page": func(at pg.LSN, dst []byte) error { return s.Page(t.Context(), testBranch, key, at, dst) },
		"scan": func(at pg.LSN, dst []byte) error { return s.Pages(t.Context(), testBranch, key.RelFork, 0, at, dst) },
	} {
		blocks := func(table int) int64 {
			s.dropIdle(false)
			got := make([]byte, pg.BlockSize)
			if err := s.Page(t.Context(), testBranch, testPage(5, 1), lsnOf(table), got); err != nil {
				t.Fatal(err)
			}
			before := s.Stats()
			if err := read(lsnOf(table), got); err != nil || !bytes.Equal(got, image(lsnOf(table))) {
				t.Fatalf("%s at %s: wrong page, error %v", name, lsnOf(table), err)
			}
			after := s.Stats()
			return after.CacheHits + after.CacheMisses - before.CacheHits - before.CacheMisses
		}
		for table := range tables { // also opens the tables
			blocks(table)
		}
		if oldest, newest := blocks(0), blocks(tables-1); oldest == 0 || oldest > newest/(tables/2) {
			t.Errorf("%s: %d blocks were used at the oldest LSN, and %d at the newest", name, oldest, newest)
		}
	}
}
