package mvcc

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// Version is a tuple that a page once had, with the header that it had last.
type Version struct {
	Tuple
	Seen pg.LSN // the last LSN at which it was read

	// Span.Resolve sets these.
	Updater    pg.TransactionID // see Snapshot.Updater
	Born, Died Commit           // that made it visible and invisible; zero unless within the span

	frozenAt pg.LSN // an LSN at which it was already frozen, or 0; its xmin may then be of any epoch
}

// Filter returns the wanted tuples of one page. It may modify the slice. A nil Filter accepts all tuples.
type Filter func([]Tuple) ([]Tuple, error)

// Preserves reports whether a WAL record is known to remove and freeze no tuple of a heap page, and to remove no entry
// from a B-tree leaf. The records with +INIT initialize only pages that are already empty.
func Preserves(record string) bool { return slices.Contains(preserving, record) }

var preserving = []string{
	"Heap/INSERT", "Heap/INSERT+INIT", "Heap/UPDATE", "Heap/UPDATE+INIT", "Heap/HOT_UPDATE", "Heap/DELETE", "Heap/LOCK",
	"Heap/INPLACE", "Heap/HEAP_CONFIRM", "Heap2/MULTI_INSERT", "Heap2/MULTI_INSERT+INIT", "Heap2/LOCK_UPDATED",
	"Heap2/VISIBLE", "Btree/INSERT_LEAF", "Btree/INSERT_POST", "Btree/DEDUP", "XLOG/FPI_FOR_HINT",
}

// removal is a WAL record for which Preserves is false.
type removal struct {
	end    pg.LSN
	record string
}

// removals returns those of a page in a range, oldest first.
func removals(ctx context.Context, src History, file pg.RelFileLocator, block pg.BlockNumber, r Range) (list []removal, err error) {
	key := pg.PageKey{RelFileLocator: file, Block: block}
	err = src.Versions(ctx, key, r.Until, func(end pg.LSN, record string) bool {
		if end > r.After && !Preserves(record) {
			list = append(list, removal{end, record})
		}
		return end > r.After
	})
	slices.Reverse(list)
	return list, err
}

// divide splits ascending ranges at a page's removals. At the end of each part, the page has all tuples that it had
// within the part, and those that are frozen were frozen at its start.
func divide(ctx context.Context, src History, file pg.RelFileLocator, block pg.BlockNumber, ranges []Range) (parts []Range, err error) {
	if !slices.ContainsFunc(ranges, func(r Range) bool { return r.After < r.Until }) {
		return ranges, nil
	}
	list, err := removals(ctx, src, file, block, Range{ranges[0].After, ranges[len(ranges)-1].Until})
	for _, r := range ranges {
		for ; len(list) > 0 && list[0].end <= r.Until; list = list[1:] {
			if end := list[0].end; end > r.After {
				parts, r.After = append(parts, Range{r.After, end - 1}), end
			}
		}
		parts = append(parts, r)
	}
	return parts, err
}

// readVersions reads a page at the end of each part, newest first. On an error it also returns what it has found.
func readVersions(ctx context.Context, src Pages, file pg.RelFileLocator, block pg.BlockNumber, parts []Range, filter Filter) (found []*Version, _ error) {
	var later [MaxItems + 1]*Version // the version that each line pointer had next
	var tuples []Tuple
	for _, part := range slices.Backward(parts) {
		page, err := ReadPage(ctx, src, file, block, part.Until)
		if err != nil {
			return found, err
		}
		if tuples, err = appendTuples(tuples[:0], page, block); err == nil && filter != nil {
			tuples, err = filter(tuples)
		}
		if err != nil {
			return found, fmt.Errorf("block %d of %s at %s: %w", block, file, part.Until, err)
		}
		for _, t := range tuples {
			v := later[t.TID.Item]
			if v == nil || !same(t.Tuple, v.Tuple.Tuple) {
				v = &Version{Tuple: Tuple{slices.Clone(t.Tuple), t.TID, t.Offset}, Seen: part.Until}
				later[t.TID.Item], found = v, append(found, v)
			}
			if t.Infomask()&heap.XminFrozen == heap.XminFrozen {
				v.frozenAt = part.After
			}
		}
	}
	return found, nil
}

// same reports whether a line pointer leads to the same tuple at two LSNs. INSERT ... ON CONFLICT kills a speculative
// tuple by setting its xmin to 0, although its transaction may commit.
func same(earlier, later heap.Tuple) bool {
	return earlier.Xmin() == later.Xmin() ||
		later.Xmin() == 0 && earlier.Xmax() == 0 && bytes.Equal(earlier[heap.HeaderSize:], later[heap.HeaderSize:])
}

// PageVersions returns every tuple that a heap page had in a range, committed or not, by descending Seen. It reads the
// page at the end of the range, and just before each record that may have removed or frozen a tuple. If a read fails,
// it returns the error and the tuples found at later LSNs.
func PageVersions(ctx context.Context, src History, file pg.RelFileLocator, block pg.BlockNumber, r Range) ([]*Version, error) {
	parts, err := divide(ctx, src, file, block, []Range{r})
	if err != nil {
		return nil, err
	}
	return readVersions(ctx, src, file, block, parts, nil)
}

// ScanVersions is PageVersions for many blocks. ranges must return at least one range for each, in ascending order. fn
// receives the versions in batches, in the order of blocks, with the number of blocks done. src, ranges and filter are
// called concurrently.
func ScanVersions(ctx context.Context, src History, file pg.RelFileLocator, blocks []pg.BlockNumber,
	ranges func(pg.BlockNumber) []Range, filter Filter, fn func(versions []*Version, done int) error) error {
	const batchReads = 128 // without a filter, a batch ends after so many page reads, to bound its memory
	done := 0
	for blocks := range slices.Chunk(blocks, 1024) {
		parts, err := inParallel(ctx, len(blocks), func(ctx context.Context, i int) ([]Range, error) {
			return divide(ctx, src, file, blocks[i], ranges(blocks[i]))
		})
		if err != nil {
			return err
		}
		for len(blocks) > 0 {
			n := 0
			for reads := 0; n < len(blocks) && (filter != nil || reads < batchReads); n++ {
				reads += len(parts[n])
			}
			found, err := inParallel(ctx, n, func(ctx context.Context, i int) ([]*Version, error) {
				return readVersions(ctx, src, file, blocks[i], parts[i], filter)
			})
			if err != nil {
				return err
			}
			blocks, parts, done = blocks[n:], parts[n:], done+n
			if err := fn(slices.Concat(found...), done); err != nil {
				return err
			}
		}
	}
	return nil
}

// inParallel returns the results of fn for 0 through n-1.
func inParallel[T any](ctx context.Context, n int, fn func(context.Context, int) (T, error)) ([]T, error) {
	results := make([]T, n)
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelReads)
	for i := range n {
		group.Go(func() (err error) {
			results[i], err = fn(ctx, i)
			return err
		})
	}
	return results, group.Wait()
}
