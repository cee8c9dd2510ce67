package chunk

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/wal/pg"
)

// Layers end at Resume. They must be able to complete a shard although the header of the next WAL page is readable.
func TestOwnBeginsBeforeAPageHeader(t *testing.T) {
	const page = 100 * pg.BlockSize
	for _, c := range []struct{ resume, readable, want pg.LSN }{
		{page, page + 24, page},
		{page, page + 40, page},
		{page, page + 48, page + 48},
		{page + 64, page + 88, page + 88},
	} {
		s, w := openWriter(t, testOptions(vfs.NewMem()))
		if err := w.Commit(Progress{Start: 8, Consistent: 8, Readable: c.readable, Resume: c.resume}); err != nil {
			t.Fatal(err)
		}
		if err := s.Disown(testBranch, 0); err != nil {
			t.Fatal(err)
		}
		if from, err := s.Own(testBranch, 0); err != nil || from != c.want {
			t.Errorf("%+v: owned from %s, %v", c, from, err)
		}
	}
}
