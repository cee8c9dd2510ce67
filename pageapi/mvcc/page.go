package mvcc

import (
	"context"
	"fmt"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// MaxItems is the largest number of line pointers on a heap page (MaxHeapTuplesPerPage).
const MaxItems = 291

// Tuple is a heap tuple with a valid t_hoff, and its position.
type Tuple struct {
	heap.Tuple
	TID    heap.TID
	Offset int // in the page
}

// CheckPage verifies the header of a heap page. The other arguments are for the error message.
func CheckPage(page pg.Page, file pg.RelFileLocator, block pg.BlockNumber, at pg.LSN) error {
	if !page.Valid() || page.ItemCount() > MaxItems {
		return fmt.Errorf("block %d of %s is %w at %s", block, file, ErrDamaged, at)
	}
	return nil
}

// ReadPage reads and checks a heap page. A block beyond the end of an existing file is returned as an empty page.
func ReadPage(ctx context.Context, src Pages, file pg.RelFileLocator, block pg.BlockNumber, at pg.LSN) (pg.Page, error) {
	page, fork := make(pg.Page, pg.BlockSize), pg.RelFork{RelFileLocator: file}
	if err := src.ReadBlocks(ctx, fork, block, at, page); err != nil {
		if size, sizeErr := src.Blocks(ctx, fork, at); sizeErr != nil || block < size {
			return nil, err
		}
		clear(page)
	}
	return page, CheckPage(page, file, block, at)
}

// TupleAt returns a tuple of a checked page, or nil if the line pointer does not exist or has no tuple.
func TupleAt(page pg.Page, tid heap.TID) (heap.Tuple, error) {
	if tid.Item < 1 || int(tid.Item) > page.ItemCount() || page.Item(tid.Item).Flags() != pg.LPNormal {
		return nil, nil
	}
	t, err := heap.TupleAt(page, tid.Item)
	if err == nil {
		_, err = t.Data()
	}
	if err != nil {
		return nil, fmt.Errorf("tuple %s is %w: %w", tid, ErrDamaged, err)
	}
	return t, nil
}

// appendTuples appends all tuples of a checked page.
func appendTuples(tuples []Tuple, page pg.Page, block pg.BlockNumber) ([]Tuple, error) {
	for tid := (heap.TID{Block: block, Item: 1}); int(tid.Item) <= page.ItemCount(); tid.Item++ {
		if t, err := TupleAt(page, tid); err != nil {
			return nil, err
		} else if t != nil {
			tuples = append(tuples, Tuple{t, tid, page.Item(tid.Item).Offset()})
		}
	}
	return tuples, nil
}

// scanBlocks is the number of pages that Scan reads at once.
const scanBlocks = 256

// Scan calls fn for each block of a heap, with the heap's size and the block's tuples, visible or not. The tuples are
// valid during the call.
func Scan(ctx context.Context, src Pages, file pg.RelFileLocator, at pg.LSN, fn func(block, size pg.BlockNumber, tuples []Tuple) error) error {
	fork := pg.RelFork{RelFileLocator: file}
	size, err := src.Blocks(ctx, fork, at)
	if err != nil {
		return err
	}
	var tuples []Tuple
	buf := make([]byte, min(size, scanBlocks)*pg.BlockSize)
	for block := range size {
		if block%scanBlocks == 0 {
			if err := src.ReadBlocks(ctx, fork, block, at, buf[:min(size-block, scanBlocks)*pg.BlockSize]); err != nil {
				return err
			}
		}
		page := buf[block%scanBlocks*pg.BlockSize:][:pg.BlockSize]
		if err := CheckPage(page, file, block, at); err != nil {
			return err
		}
		if tuples, err = appendTuples(tuples[:0], page, block); err != nil {
			return fmt.Errorf("%s at %s: %w", file, at, err)
		}
		if err := fn(block, size, tuples); err != nil {
			return err
		}
	}
	return nil
}
