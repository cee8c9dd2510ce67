package chunk

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/wal/pg"
)

// A store writes only what older releases read until it is upgraded. Then it compresses for good, and reads both forms.
func TestUpgrade(t *testing.T) {
	key, opt := testPage(5, 0), testOptions(vfs.NewMem())
	opt.PlainImages = true
	page := pg.Page(bytes.Repeat([]byte("everpage"), pg.BlockSize/8))
	const first = pg.LSN(0x1000)
	write := func(s *Store, w *Writer, lsn pg.LSN, upgraded bool) []PageVersion {
		t.Helper()
		var layer strings.Builder
		err := errors.Join(w.Image(key, lsn, Origin{}, page), w.Commit(Progress{Start: first, Consistent: first, Readable: lsn, Resume: lsn}))
		_, exportErr := s.ExportLayer(t.Context(), LayerSpec{Branch: testBranch, Shard: s.Shard(key)}, &layer)
		marker, markerErr := readFile(s.fs, "store/FORMAT")
		list, listErr := s.Versions(t.Context(), testBranch, key, lsn)
		if err := errors.Join(err, exportErr, markerErr, listErr); err != nil {
			t.Fatal(err)
		}
		for what, old := range map[string]bool{
			"FORMAT": bytes.HasPrefix(marker, []byte("everpage store 3\n")), "the layer": strings.HasPrefix(layer.String(), "everpage layer 2\n"), "the image": len(list[0].Value) > pg.BlockSize,
		} {
			if old == upgraded {
				t.Errorf("at %s: %s has the old form: %t", lsn, what, old)
			}
		}
		got := make(pg.Page, pg.BlockSize)
		for at := first; at <= lsn; at += 8 {
			if err := s.Page(t.Context(), testBranch, key, at, got); err != nil || !bytes.Equal(got, page) {
				t.Errorf("another page at %s: %v", at, err)
			}
		}
		return list
	}
	s, w := openWriter(t, opt)
	plain := write(s, w, first, false)
	if err := s.Upgrade(); err != nil {
		t.Fatal(err)
	}
	write(s, w, first+8, true)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s, w = openWriter(t, opt)
	write(s, w, first+16, true)

	for _, want := range []bool{true, false} {
		other, w := openWriter(t, testOptions(vfs.NewMem()))
		if same, err := s.SameVersions(testBranch, key, plain, write(other, w, first, true)); err != nil || same != want {
			t.Errorf("a plain and a compressed image are the same: %t, want %t: %v", same, want, err)
		}
		page[100]++
	}

	var layer bytes.Buffer
	opt.FS = vfs.NewMem()
	late, w := openWriter(t, opt)
	w.Close()
	_, err := s.ExportMetadata(t.Context(), testBranch, 0, 0, &layer)
	if err == nil {
		_, err = late.ImportMetadata(t.Context(), testBranch, &layer)
	}
	if err != nil || !late.upgraded.Load() {
		t.Errorf("a layer of an upgraded store does not upgrade the one that takes it: %v", err)
	}
}
