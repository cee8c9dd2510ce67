package main

// This file decides whether a page that the part "pages" has read is right.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"everpage/deploy/test/pgtest"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

var errWrongPage = errors.New("WRONG PAGE")

// pageOracle is the primary's file of a table at an LSN.
type pageOracle struct {
	table pg.RelFork
	lsn   pg.LSN
	pages []pg.Page // masked
}

// readOracle reads the first segment of a table after a checkpoint. Nobody may write to the table meanwhile.
func readOracle(ctx context.Context, primary *pgtest.Server, table string) (o *pageOracle, err error) {
	o = &pageOracle{}
	path, err := primary.Value(ctx, "postgres", fmt.Sprintf("select pg_relation_filepath('%s')", table))
	if err != nil {
		return nil, err
	}
	if o.table.RelFileLocator, err = pg.ParseRel(path); err != nil {
		return nil, err
	}
	if o.lsn, err = quiet(ctx, primary); err != nil {
		return nil, err
	}
	file, err := os.ReadFile(filepath.Join(primary.DataDir(), path))
	if err != nil {
		return nil, err
	}
	for page := range slices.Chunk(file, pg.BlockSize) {
		if err := o.mask(pg.BlockNumber(len(o.pages)), page); err != nil {
			return nil, err
		}
		o.pages = append(o.pages, page)
	}
	return o, nil
}

// mask clears what PostgreSQL's wal_consistency_checking ignores, such as hint bits.
func (o *pageOracle) mask(block pg.BlockNumber, page pg.Page) error {
	return redo.Mask(wal.RmHeap, page, pg.PageKey{RelFork: o.table, Block: block})
}

// check masks a page in place, and compares it with the primary's.
func (o *pageOracle) check(block pg.BlockNumber, page pg.Page) error {
	if err := o.mask(block, page); err != nil {
		return err
	}
	if !bytes.Equal(page, o.pages[block]) {
		return fmt.Errorf("%w: block %d of %s differs from the primary's at %s", errWrongPage, block, o.table, o.lsn)
	}
	return nil
}

// evenBlocks returns up to count blocks at even distances.
func (o *pageOracle) evenBlocks(count int) []pg.BlockNumber {
	blocks := make([]pg.BlockNumber, min(count, len(o.pages)))
	for i := range blocks {
		blocks[i] = pg.BlockNumber(i * len(o.pages) / len(blocks))
	}
	return blocks
}
