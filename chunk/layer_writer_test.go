package chunk

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// A page that is logged again after a small change costs a delta layer little more than that change, and every image
// comes back byte for byte without redo.
func TestLayerStoresImagesAsDifferences(t *testing.T) {
	const pages, images, start = 16, 8, pg.LSN(0x1000)
	rng := rand.NewChaCha8([32]byte{})
	opt := testOptions(vfs.NewMem())
	opt.Redoer, opt.MemtableBytes = brokenRedo{}, 8<<20
	s, w := openWriter(t, opt)
	logged, newest := map[pg.LSN]pg.Page{}, make([]pg.Page, pages)
	lsn := start
	for round := range images {
		for block := range newest {
			page := bytes.Clone(newest[block])
			if round == 0 { // rows that have a random and a constant half, so that the page store compresses each image
				page = make(pg.Page, pg.BlockSize)
				for at := 64; at < pg.BlockSize; at += 64 {
					rng.Read(page[at : at+32])
				}
			}
			rng.Read(page[64+int(rng.Uint64()%8000):][:16])
			lsn += 64
			if err := w.Image(testPage(5, uint32(block)), lsn, Origin{}, page); err != nil {
				t.Fatal(err)
			}
			logged[lsn], newest[block] = page, page
		}
	}
	var layer bytes.Buffer
	err := w.Commit(Progress{Start: start, Consistent: start, Readable: lsn, Resume: lsn})
	_, exportErr := s.ExportLayer(t.Context(), LayerSpec{Branch: testBranch, Shard: s.Shard(testPage(5, 0)), Delta: true, From: start}, &layer)
	f, openErr := OpenLayer(bytes.NewReader(layer.Bytes()), int64(layer.Len()))
	if err := errors.Join(err, exportErr, openErr); err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if whole := pages * images * pg.BlockSize / 2; layer.Len() > whole/3 {
		t.Errorf("the layer has %d bytes, and the random halves of its images have %d", layer.Len(), whole)
	}
	got := make(pg.Page, pg.BlockSize)
	for at, want := range logged {
		found, err := f.PageVersions(t.Context(), testPage(5, uint32(at-start-64)/64%pages), []bool{false}, at)
		if err != nil {
			t.Fatal(err)
		}
		if err := format.GetImage(got, format.Body(found[0].List[0].Value)); err != nil || !bytes.Equal(got, want) {
			t.Errorf("the image at %s differs: %v", at, err)
		}
	}
}
