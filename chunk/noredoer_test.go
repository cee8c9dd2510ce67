package chunk

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/wal/pg"
)

type absentRedoer struct{}

func (absentRedoer) Redo(pg.Page, pg.PageKey, pg.LSN, bool, []byte) (bool, error) {
	return false, ErrNoRedoer
}

// A node that starts without a quorum may have a lineage that its saved cluster state lacks.
func TestUnknownMajorIsNoDamage(t *testing.T) {
	opt := testOptions(vfs.NewMem())
	opt.Redoer = absentRedoer{}
	s, w := openWriter(t, opt)
	noError(t, w.Delta(testPage(5, 0), 100, Origin{}, BaseInit, make([]byte, 8)))
	noError(t, w.Commit(Progress{Start: 100, Consistent: 100, Readable: 200, Resume: 200}))
	err := s.Page(t.Context(), testBranch, testPage(5, 0), 200, make(pg.Page, pg.BlockSize))
	if _, damaged := errors.AsType[*DamagedError](err); damaged || !errors.Is(err, ErrNoRedoer) {
		t.Errorf("got %v", err)
	}
	noError(t, s.DamagedPages(t.Context(), testBranch, 200, func(e *DamagedError) error { return e }))
}
