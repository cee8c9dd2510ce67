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

// preflight gathers what cannot be read and decides about it, before anything is made.
func (b *builder) preflight(ctx context.Context) error {
	found := map[pg.RelFork]error{}
	err := b.src.Damaged(ctx, b.o.At, func(d Damage) error {
		// The free space map is not part of the tree.
		if d.Fork != pg.FSMFork && found[d.RelFork] == nil {
			found[d.RelFork] = cmp.Or(d.Err, errors.New("its content is unknown"))
		}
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
	var refused []DamagedRelation
	for group := range chunkByDB(all) {
		refused = append(refused, b.judge(ctx, group)...)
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

// judge names the damaged relations of one database and returns those that must not be left out. The others are noted in the tree.
func (b *builder) judge(ctx context.Context, group []DamagedRelation) []DamagedRelation {
	classes, err := b.classes(ctx, group[0].RelFileLocator)
	if err != nil {
		if b.o.AllowMissing {
			for i := range group {
				group[i].Err = fmt.Errorf("%w; could not determine whether it is an index: %w", group[i].Err, err)
			}
		}
		return group
	}
	var refused []DamagedRelation
	for _, d := range group {
		class := classes.Of(d.RelFileLocator)
		if class != nil {
			d.Name, d.Kind = class.Name.String(), class.Kind
		}
		if err := b.leaveOut(ctx, classes, class, d.RelFileLocator); err != nil {
			d.Err = fmt.Errorf("%w; %w", d.Err, err)
			refused = append(refused, d)
			continue
		}
		b.tree.Missing = append(b.tree.Missing, d)
	}
	return refused
}

// classes reads pg_class of the database that a file belongs to.
func (b *builder) classes(ctx context.Context, file pg.RelFileLocator) (*pgcatalog.Classes, error) {
	if file.Spc == 0 || file.DB == 0 {
		return nil, errors.New("it belongs to no database")
	}
	pages := listedPages{b.src, map[pg.RelFork]pg.BlockNumber{}}
	err := b.src.Relations(ctx, b.o.At, func(r Relation) error {
		if (r.DB == file.DB || r.Spc == pg.GlobalTablespace) && r.Fork == pg.MainFork {
			pages.sizes[r.RelFork] = r.Blocks
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return pgcatalog.ReadClasses(ctx, pages, b.o.At, b.c.catalogs(), file.DB)
}

// leaveOut leaves out an index that a server can do without until it is rebuilt, or tells why not.
func (b *builder) leaveOut(ctx context.Context, classes *pgcatalog.Classes, class *pgcatalog.Class, loc pg.RelFileLocator) error {
	switch {
	case !b.o.AllowMissing:
		return errors.New("choose another LSN, or use --allow-missing to leave out damaged indexes")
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
	fork, flags, err := classes.IndexFlags(ctx, class.Oid)
	if err != nil {
		return fmt.Errorf("could not mark it invalid: %w", err)
	}
	for _, f := range flags {
		b.patches[fork] = append(b.patches[fork], patch{block: f.Block, offset: f.Offset})
	}
	b.missing[loc] = true
	return nil
}
