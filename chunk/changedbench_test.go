package chunk

import (
	"context"
	"math/rand/v2"
	"testing"

	"everpage/wal/pg"
)

// BenchmarkChangedBlocks searches 1 MiB of WAL that lies under 5 GiB of later WAL, in a fully compacted table of
// 256 MiB or a tenth of that. The later WAL changes all of the table's pages at random.
func BenchmarkChangedBlocks(b *testing.B) {
	b.Run("images", func(b *testing.B) { benchmarkChangedBlocks(b, 32<<10, 4, 3) })
	b.Run("deltas", func(b *testing.B) { benchmarkChangedBlocks(b, 32<<10, 100, 50) })
	b.Run("deltas-tenth", func(b *testing.B) { benchmarkChangedBlocks(b, 32<<10/10, 100, 50) })
}

// benchmarkChangedBlocks gives each page so many later versions on average, of which every nth is an image.
func benchmarkChangedBlocks(b *testing.B, pages, versions, nth int) {
	const changed = 128
	const start, window, later = pg.LSN(1 << 32), 1 << 20, 5 << 30
	s := mustOpen(b, Options{Dir: b.TempDir(), Redoer: toyRedo{}})
	defer s.Close()
	w := mustWriter(b, s, testBranch)
	defer w.Close()
	rng := rand.New(rand.NewPCG(1, 2))
	page := make(pg.Page, pg.BlockSize)
	for i := range pg.BlockSize / 3 { // compresses as applications' data does
		page[i] = byte(rng.Uint32())
	}
	page.SetLower(pg.PageHeaderSize)
	page.SetUpper(pg.PageHeaderSize)
	file := pg.RelFileLocator{Spc: pg.DefaultTablespace, DB: 5, Rel: 16384}
	write := func(block int, lsn pg.LSN, image bool) {
		key := pg.PageKey{RelFileLocator: file, Block: pg.BlockNumber(block)}
		var err error
		if image {
			err = w.Image(key, lsn, Origin{}, page)
		} else {
			err = w.Delta(key, lsn, Origin{}, BaseRequired, page[rng.IntN(2000):][:100])
		}
		if err != nil {
			b.Fatal(err)
		}
	}
	for block := range pages {
		write(block, start, true)
	}
	after := start + 100<<20
	write(0, after, true)
	for i := range pg.LSN(changed) {
		write(rng.IntN(pages), after+(i+1)*window/changed, true)
	}
	lsn := after + window
	for i := range pages * versions {
		lsn += pg.LSN(later / (pages * versions))
		write(rng.IntN(pages), lsn, i%nth == 0)
		if (i+1)%1024 == 0 {
			if err := w.Commit(Progress{Start: start, Consistent: start, Readable: lsn, Resume: lsn}); err != nil {
				b.Fatal(err)
			}
		}
	}
	if err := s.Flush(); err != nil {
		b.Fatal(err)
	}
	if err := database(s).Compact(context.Background(), []byte{0}, []byte{0xFF}, false); err != nil {
		b.Fatal(err)
	}
	q := ChangeQuery{Branch: testBranch, After: after, At: after + window, Files: []pg.RelFileLocator{file}}
	for b.Loop() {
		found := 0
		err := s.ChangedBlocks(context.Background(), q, func(pg.RelFileLocator, pg.BlockNumber, uint32) error {
			found++
			return nil
		})
		if err != nil || found < changed*9/10 || found > changed {
			b.Fatalf("%d blocks: %v", found, err)
		}
	}
}
