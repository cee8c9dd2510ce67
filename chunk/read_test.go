package chunk

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/wal/pg"
)

// CachedPage returns a page once it has been read, and only at LSNs that Page accepts.
func TestCachedPage(t *testing.T) {
	s, w := openWriter(t, testOptions(vfs.NewMem()))
	key, page := testPage(5, 0), make(pg.Page, pg.BlockSize)
	page.Init(0)
	if err := errors.Join(w.Image(key, 0x1000, Origin{}, page), w.Commit(Progress{Start: 0x1000, Consistent: 0x1000, Readable: 0x1000, Resume: 0x1000})); err != nil {
		t.Fatal(err)
	}
	got := make(pg.Page, pg.BlockSize)
	if s.CachedPage(testBranch, key, 0x1000, got) {
		t.Error("a page that was never read is cached")
	}
	if err := s.Page(t.Context(), testBranch, key, 0x1000, got); err != nil {
		t.Fatal(err)
	}
	clear(got)
	if !s.CachedPage(testBranch, key, 0x1000, got) || string(got) != string(page) {
		t.Error("a page that was read before is not cached, or differs")
	}
	for _, at := range []pg.LSN{0xfff, 0x1001} {
		if s.CachedPage(testBranch, key, at, got) {
			t.Errorf("the page is returned at %s, which is not readable", at)
		}
	}
}
