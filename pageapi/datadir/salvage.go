package datadir

import (
	"context"
	"maps"
	"slices"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file plans a salvage: a data directory in which lost pages are zeros. PostgreSQL takes such a page for an empty one,
// and will store new rows in it. Two things then give wrong results, so the plan adjusts them:
//
//   - Index entries still point to the lost rows, and would find the new ones. Such indexes are marked invalid, as are
//     those that have lost pages themselves.
//   - The visibility map may call the page all-visible, and nothing would clear that. The bits are cleared.
//
// Neither is in the WAL, so the cluster must not follow the server without a new base backup.

// SalvagedMark ends the reason in the history file of a salvaged directory.
const SalvagedMark = ", salvaged"

// Salvage tells what zeroing has cost, and what to do about it.
type Salvage struct {
	Pages     int              `json:"zeroed_pages"`
	Relations []ZeroedRelation `json:"relations"`
	Adjusted  []ForkBlocks     `json:"adjusted"` // intact pages of pg_index and of visibility maps that were changed
	Indexes   []StaleIndex     `json:"indexes"`
	Steps     []SalvageStep    `json:"steps"`
	Warnings  []string         `json:"warnings"`
}

// ForkBlocks are some blocks of a relation fork.
type ForkBlocks struct {
	Path   string       `json:"path"`   // of its first file, below PGDATA
	Blocks []BlockRange `json:"blocks"` // counted from the start of the fork
}

// BlockRange includes both of its ends.
type BlockRange struct {
	First pg.BlockNumber `json:"first"`
	Last  pg.BlockNumber `json:"last"`
}

// ZeroedRelation is a fork with zeroed pages.
type ZeroedRelation struct {
	ForkBlocks
	Name   string `json:"name,omitempty"` // empty, like Kind, if pg_class does not tell
	Kind   string `json:"kind,omitempty"`
	Effect string `json:"effect"`
	Cause  string `json:"cause"` // for the first block
}

// StaleIndex is an index that has to be rebuilt.
type StaleIndex struct {
	Name    string `json:"name"`
	Invalid bool   `json:"marked_invalid"` // if not, queries use it and can give wrong results
}

// SalvageStep is a statement to run before clients connect.
type SalvageStep struct {
	Database string `json:"database"` // empty if its name cannot be read
	SQL      string `json:"sql"`
}

func forkBlocks(major pg.Major, fork pg.RelFork, ascending []pg.BlockNumber) ForkBlocks {
	f := ForkBlocks{Path: major.RelationPath(fork, 0)}
	for _, block := range ascending {
		if n := len(f.Blocks); n > 0 && block <= f.Blocks[n-1].Last+1 {
			f.Blocks[n-1].Last = block
		} else {
			f.Blocks = append(f.Blocks, BlockRange{block, block})
		}
	}
	return f
}

// salvage makes the adjustments for Options.Zero, and describes them in the tree.
func (b *builder) salvage(ctx context.Context) error {
	if b.o.Zero.Pages() == 0 {
		return nil
	}
	pages, err := b.listPages(ctx)
	if err != nil {
		return err
	}
	a := newAssessment(pages, b.o.At, b.c.catalogs(), b.o.Zero)
	a.invalidate = b.markInvalid
	if err := a.run(ctx); err != nil {
		return err
	}
	for _, fork := range b.o.Zero.Forks() {
		if fork.Fork == pg.MainFork {
			visibility := pg.RelFork{RelFileLocator: fork.RelFileLocator, Fork: pg.VMFork}
			b.clearVisibility(visibility, pages.sizes[visibility], b.o.Zero.Blocks(fork))
		}
	}
	for _, fork := range slices.SortedFunc(maps.Keys(b.patches), compareForks) {
		blocks := convert(b.patches[fork], func(p patch) pg.BlockNumber { return p.block })
		slices.Sort(blocks)
		a.report.Adjusted = append(a.report.Adjusted, forkBlocks(b.major, fork, blocks))
	}
	if len(b.c.TwoPhase) > 0 {
		a.warn("indexes that a prepared transaction has built are not listed: if it commits, rebuild them too")
	}
	b.tree.Salvage = &a.report
	return nil
}

// markInvalid keeps queries from using indexes. Intact ones are still maintained, so they go on enforcing uniqueness.
func (b *builder) markInvalid(ctx context.Context, classes *pgcatalog.Classes, indexes []pg.Oid, intact bool) error {
	fork, flags, err := classes.IndexFlags(ctx, indexes)
	if err != nil {
		return err
	}
	for i, f := range flags {
		if isReadyFlag := i%2 == 1; !isReadyFlag || !intact {
			b.patches[fork] = append(b.patches[fork], patch{block: f.Block, offset: f.Offset})
		}
	}
	return nil
}

// clearVisibility clears the two bits that a visibility map of a given size has for each of some heap blocks.
func (b *builder) clearVisibility(fork pg.RelFork, size pg.BlockNumber, heapBlocks []pg.BlockNumber) {
	const perByte = 4
	const perPage = (pg.BlockSize - pg.PageHeaderSize) * perByte
	for _, block := range heapBlocks {
		if block/perPage < size {
			bits := byte(0b11) << (block % perByte * 2)
			offset := pg.PageHeaderSize + int(block%perPage/perByte)
			b.patches[fork] = append(b.patches[fork], patch{block: block / perPage, offset: offset, keep: ^bits})
		}
	}
}
