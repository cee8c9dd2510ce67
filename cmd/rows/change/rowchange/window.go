package rowchange

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file chooses the positions at which pages are read for the versions of a set. A busy page may have thousands of
// versions in the span, but a tuple stays on it until it is pruned, so a few readings find all that the members wrote.

// window is a part of the history around some commits.
type window struct {
	mvcc.Range        // from the start of the first commit record to the end of the last
	since      pg.LSN // as in Span
	members    []*Transaction
}

// windows groups transactions, which are in commit order, so that long stretches between them need not be read.
//
// A new window begins after a gap of more than 1 MiB of WAL, or of more than 1/256 of the whole span if that is longer.
// A window's since is the earliest of its members'.
func windows(transactions []*Transaction) (list []window) {
	const minGap, maxWindows = 1 << 20, 256
	for i, t := range transactions {
		gap := max(minGap, (transactions[len(transactions)-1].End-transactions[0].Start)/maxWindows)
		if i == 0 || t.Start > transactions[i-1].End+gap {
			list = append(list, window{Range: mvcc.Range{After: t.Start}, since: t.WritesAfter})
		}
		w := &list[len(list)-1]
		w.Until, w.since, w.members = t.End, min(w.since, t.WritesAfter), transactions[i-len(w.members):i+1]
	}
	return list
}

// readPoints returns for each block the positions in a window at which it has all tuples that the members wrote or
// removed. Nothing prunes those before their commit, so a page is read just before the first removal after that.
//
// It walks the list of each page's versions backward, without reading the page. The possible positions are the end of
// the window, and the LSN before each record that may have removed tuples. A write by a member makes the first of them
// at or after its commit necessary. In this example, the page is read at 39 for X, and at the end for Y:
//
//	10 X updates   20 prune   30 X commits   40 prune   50 prune   60 Y updates   70 Y commits
//
// A block that no member wrote gets nil. If the members' first write is unknown, every block gets the whole window.
func (w window) readPoints(ctx context.Context, pages *pageapi.Client, set *Set, file pg.RelFileLocator, blocks []pg.BlockNumber) ([][]mvcc.Range, error) {
	begun := slices.SortedFunc(slices.Values(w.members), func(a, b *Transaction) int { return cmp.Compare(a.WritesAfter, b.WritesAfter) })
	lastCommit := make([]pg.LSN, len(begun)+1) // lastCommit[i] is the latest commit among begun[:i]
	for i, t := range begun {
		lastCommit[i+1] = max(lastCommit[i], t.End)
	}
	points, enough := make([][]mvcc.Range, len(blocks)), errors.New("enough")
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(16)
	for i, block := range blocks {
		if w.since == allBlocks {
			points[i] = []mvcc.Range{w.Range}
			continue
		} else if len(w.members) == 1 { // a commit record changes no page of a table
			points[i] = []mvcc.Range{{After: w.Until, Until: w.Until}}
			continue
		}
		group.Go(func() error {
			ends, needed := []pg.LSN{w.Until}, map[int]bool{} // ends are descending
			index := func(lsn pg.LSN) int {                   // of the first position at or after an LSN
				n, _ := slices.BinarySearchFunc(ends, min(lsn, w.Until)-1, func(a, b pg.LSN) int { return cmp.Compare(b, a) })
				return n - 1
			}
			key := pg.PageKey{RelFork: pg.RelFork{RelFileLocator: file}, Block: block}
			const noLimit = 0
			_, err := pages.History(ctx, pageapi.Position{Branch: set.Branch, LSN: w.Until}, key, noLimit, func(v pageapi.Version) error {
				if v.LSN <= w.since {
					return enough
				}
				if t := set.Of(v.XID); t != nil {
					needed[index(t.End)] = true
				} else if v.XID == 0 && !strings.HasPrefix(v.Record, "Heap2/PRUNE") { // an image: any running member may have written it
					n, _ := slices.BinarySearchFunc(begun, v.LSN, func(t *Transaction, lsn pg.LSN) int { return cmp.Compare(t.WritesAfter, lsn) })
					for j := index(lastCommit[n]); lastCommit[n] >= v.LSN && j < len(ends); j++ {
						needed[j] = true
					}
				}
				// Preserves holds for the records that are known to remove and freeze no tuple.
				if v.LSN > w.After && v.LSN <= ends[len(ends)-1] && !mvcc.Preserves(v.Record) {
					ends = append(ends, v.LSN-1)
				}
				return nil
			})
			for j, end := range slices.Backward(ends) {
				if needed[j] {
					points[i] = append(points[i], mvcc.Range{After: end, Until: end})
				}
			}
			if errors.Is(err, enough) {
				return nil
			}
			return err
		})
	}
	return points, group.Wait()
}
