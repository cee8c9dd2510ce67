package overlay

import (
	"bytes"
	"context"
	"errors"
	"math"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// countedPages counts what is requested, and cannot serve one block.
type countedPages struct {
	served
	pages   int
	damaged pg.BlockNumber
}

func (c *countedPages) ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error {
	n := pagesOf(int64(len(dst)))
	c.pages += int(n)
	if first <= c.damaged && c.damaged < first+n {
		return errors.New("the page is damaged")
	}
	return c.served.ReadBlocks(ctx, fork, first, at, dst)
}

func TestRepeatedMissesFetchTheirRange(t *testing.T) {
	const blocks = 3*rangePages + 50
	const none = pg.InvalidBlock
	for _, c := range []struct {
		name            string
		step            pg.BlockNumber // between the blocks that are read
		cache           int64
		damaged         pg.BlockNumber
		requests, pages int
	}{
		{"a few rows", 50, math.MaxInt64, none, 9, 9},
		{"many rows", 2, math.MaxInt64, none, 4*rangeAfter + 4, 4*rangeAfter + blocks},
		{"a small cache", 2, 1 << 20, none, blocks / 2, blocks / 2},
		{"a damaged neighbor", 2, math.MaxInt64, 1, rangePages/2 + 3*rangeAfter + 3, rangePages/2 + 3*rangeAfter + blocks},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newModel(t, randtest.New(t))
			m.must(m.dir.Close())
			fork := pg.RelFork{Spc: pg.DefaultTablespace, DB: 5, Rel: 16384}
			rels := relations{major: 15, list: []datadir.Relation{{RelFork: fork, Blocks: blocks}}}
			m.must(replaceFile(m.disk, relationsFile, rels.encode()))
			m.open()
			defer m.dir.Close()
			nodes := &countedPages{damaged: c.damaged}
			m.dir.pages = nodes
			m.dir.LimitCache(c.cache)
			m.with("base/5/16384", func(f *File) {
				expect := func(block pg.BlockNumber, want []byte) {
					got := make([]byte, pg.BlockSize)
					if _, err := f.ReadAt(got, int64(block)*pg.BlockSize); err != nil || !bytes.Equal(got, want) {
						t.Fatalf("block %d differs: %v", block, err)
					}
				}
				own := bytes.Repeat([]byte{7}, pg.BlockSize)
				_, err := f.WriteAt(own, 201*pg.BlockSize)
				m.must(err)
				for block := pg.BlockNumber(0); block < blocks; block += c.step {
					expect(block, servedPage(fork, block, modelLSN))
				}
				expect(201, own)
			})
			if nodes.reads != c.requests || nodes.pages != c.pages || m.dir.CacheBytes() > c.cache {
				t.Errorf("%d requests for %d pages, want %d and %d; %d bytes are cached", nodes.reads, nodes.pages, c.requests, c.pages, m.dir.CacheBytes())
			}
		})
	}
}
