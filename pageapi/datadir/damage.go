package datadir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file decides about the damage that the source knows of before any page is read. By default it is an error.
// Options.AllowMissing omits damaged indexes, Options.KeepDamage leaves the error to the server's read, and Options.Zero
// salvages. Damage to an SLRU is always an error, because no row's visibility would be certain.

// preflight gathers what cannot be read and decides about it, before anything is made.
func (b *builder) preflight(ctx context.Context) error {
	found := map[pg.RelFork]error{}
	err := b.src.Damaged(ctx, b.o.At, func(d Damage) error {
		// The free space map is not part of the tree, and a salvage has read all relations.
		if _, isSLRU := (pg.PageKey{RelFork: d.RelFork}).SLRU(); !isSLRU && (d.Fork == pg.FSMFork || b.o.Zero != nil) {
			return nil
		}
		found[d.RelFork] = cmp.Or(found[d.RelFork], d.Err, errors.New("its content is unknown"))
		b.lastDamaged[d.RelFork] = max(b.lastDamaged[d.RelFork], d.Block)
		return nil
	})
	if err != nil || len(found) == 0 {
		return err
	}
	var all []DamagedRelation
	for f, err := range found {
		d := DamagedRelation{RelFileLocator: f.RelFileLocator, Fork: f.Fork, Err: err}
		if s, ok := (pg.PageKey{RelFork: f}).SLRU(); ok {
			d.Path = s.Dir()
		} else {
			d.Path = b.major.RelationPath(f, 0)
		}
		all = append(all, d)
	}
	slices.SortFunc(all, func(x, y DamagedRelation) int {
		return cmp.Or(cmp.Compare(x.DB, y.DB), x.RelFileLocator.Compare(y.RelFileLocator), cmp.Compare(x.Fork, y.Fork))
	})
	pages, err := b.listPages(ctx)
	if err != nil {
		return err
	}
	var refused []DamagedRelation
	for group := range chunkByDB(all) {
		refused = append(refused, b.judge(ctx, pages, group)...)
	}
	if len(refused) > 0 {
		return &DamagedError{At: b.o.At, Relations: refused}
	}
	return nil
}

// chunkByDB yields runs of relations of one database.
func chunkByDB(all []DamagedRelation) func(func([]DamagedRelation) bool) {
	return func(yield func([]DamagedRelation) bool) {
		for len(all) > 0 {
			n := 1
			for n < len(all) && all[n].DB == all[0].DB && all[n].Spc != 0 {
				n++
			}
			if !yield(all[:n]) {
				return
			}
			all = all[n:]
		}
	}
}

// judge names the damaged relations of one database and returns those that are errors. The others are noted in the tree.
func (b *builder) judge(ctx context.Context, pages listedPages, group []DamagedRelation) (refused []DamagedRelation) {
	var classes *pgcatalog.Classes
	unnamed := errors.New("it belongs to no database")
	if file := group[0]; file.Spc != 0 && file.DB != 0 {
		classes, unnamed = pgcatalog.ReadClasses(ctx, pages, b.o.At, b.c.catalogs(), file.DB)
	}
	for _, d := range group {
		var class *pgcatalog.Class
		if unnamed == nil {
			class = classes.Of(d.RelFileLocator)
		}
		if class != nil {
			d.Name, d.Kind = class.Name.String(), class.Kind
		}
		switch {
		case d.IsSLRU():
			d.Err = fmt.Errorf("%w; the state of transactions cannot be left out or salvaged", d.Err)
		case !b.o.AllowMissing:
		case unnamed != nil:
			d.Err = fmt.Errorf("%w; could not determine whether it is an index: %w", d.Err, unnamed)
		default:
			err := b.leaveOut(ctx, classes, class, d.RelFileLocator)
			if err == nil {
				b.tree.Missing = append(b.tree.Missing, d)
				continue
			}
			d.Err = fmt.Errorf("%w; %w", d.Err, err)
		}
		fork := pg.RelFork{RelFileLocator: d.RelFileLocator, Fork: d.Fork}
		switch {
		case !b.o.KeepDamage || d.IsSLRU():
			refused = append(refused, d)
		case d.Fork == pg.MainFork && b.lastDamaged[fork] >= pages.sizes[fork]:
			d.Err = fmt.Errorf("%w; it lies beyond the end of the file, so a server would not notice that it is missing", d.Err)
			refused = append(refused, d)
		default:
			b.tree.Damaged = append(b.tree.Damaged, d)
		}
	}
	return refused
}

// listPages returns the source with the sizes of all forks. Where a size is unknown, it is an upper bound.
func (b *builder) listPages(ctx context.Context) (listedPages, error) {
	pages := listedPages{b.src, map[pg.RelFork]pg.BlockNumber{}}
	err := b.src.Relations(ctx, b.o.At, func(r Relation) error {
		pages.sizes[r.RelFork] = r.Blocks
		return nil
	})
	return pages, err
}

// leaveOut leaves out an index that a server can do without until it is rebuilt, or tells why not.
func (b *builder) leaveOut(ctx context.Context, classes *pgcatalog.Classes, class *pgcatalog.Class, loc pg.RelFileLocator) error {
	switch {
	case class == nil && len(b.c.TwoPhase) > 0:
		return errors.New("it belongs to no visible relation, but a prepared transaction may have created it")
	case class == nil:
		// A transaction that is not committed made it: nobody will ask for it.
		b.missing[loc] = true
		return nil
	case !class.Index:
		return errors.New("it is not an index, so it cannot be left out")
	case class.System:
		return errors.New("the server needs this index, so it cannot be left out")
	case b.missing[loc]:
		return nil
	}
	if err := b.markInvalid(ctx, classes, []pg.Oid{class.Oid}, false); err != nil {
		return fmt.Errorf("could not mark it invalid: %w", err)
	}
	b.missing[loc] = true
	return nil
}
