package chunk

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/wal/pg"
)

func TestOpenUpgradesAPlainStore(t *testing.T) {
	opt := testOptions(vfs.NewMem())
	s, _ := openWriter(t, opt)
	marker := func(version int) string { return fmt.Sprintf(formatText, version, s.opt.SegmentBlocks, s.opt.Shards) }
	if err := writeFile(s.fs, s.opt.Dir, formatFile, marker(plainVersion)); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s, _ = openWriter(t, opt)
	if got, err := readFile(s.fs, "store/FORMAT"); err != nil || string(got) != marker(FormatVersion) {
		t.Errorf("FORMAT is %q: %v", got, err)
	}
}

func TestPlainAndCompressedImagesCompare(t *testing.T) {
	const lsn = pg.LSN(0x1000)
	key, page := testPage(5, 0), pg.Page(bytes.Repeat([]byte("everpage"), pg.BlockSize/8))
	s, w := openWriter(t, testOptions(vfs.NewMem()))
	if err := w.Image(key, lsn, Origin{}, page); err != nil {
		t.Fatal(err)
	}
	if err := w.Commit(Progress{Start: lsn, Consistent: lsn, Readable: lsn, Resume: lsn}); err != nil {
		t.Fatal(err)
	}
	compressed, err := s.Versions(t.Context(), testBranch, key, lsn)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []bool{true, false} {
		plain := slices.Clone(compressed)
		plain[0].Value = appendSealedImage(nil, new(s.pagePrefix(testBranch, key)), lsn, Origin{}, page, false)
		if same, err := s.SameVersions(testBranch, key, plain, compressed); err != nil || same != want {
			t.Errorf("a plain and a compressed image are the same: %t, want %t: %v", same, want, err)
		}
		page[100]++
	}
}
