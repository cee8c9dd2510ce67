package objectstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// samplePages is how many pages verify makes twice.
const samplePages = 400

// CompareSample holds versions of pages as they are here against the same out of the store. Both are sources of their own: a table that decayed on one side
// shows, as does a layer that lacks what it should have.
func (o *Objects) CompareSample(ctx context.Context, report func(string)) (pages int, err error) {
	p, ok := o.store.Progress(o.cluster.State().MainBranch())
	at := o.Registry.Current(o.cluster.State().MainBranch(), placement.Metadata).LSN
	if !ok || at == 0 || at < p.Consistent {
		return 0, nil
	}
	rels, total := []relation{}, uint64(0)
	if err := o.store.Relations(ctx, o.cluster.State().MainBranch(), at, pg.RelFork{}, func(fork pg.RelFork, blocks uint32) error {
		if blocks > 0 {
			rels = append(rels, relation{fork, blocks})
			total += uint64(blocks)
		}
		return ctx.Err()
	}); err != nil {
		return 0, err
	}
	step := max(total/samplePages, 1)
	next := uint64(time.Now().UnixNano()) % step
	for _, r := range rels {
		for ; next < uint64(r.blocks); next += step {
			key := pg.PageKey{RelFork: r.fork, Block: pg.BlockNumber(next)}
			if err := o.comparePage(ctx, key, at, report); err != nil {
				return pages, err
			}
			pages++
		}
		next -= uint64(r.blocks)
	}
	return pages, nil
}

type relation struct {
	fork   pg.RelFork
	blocks pg.BlockNumber
}

func (o *Objects) comparePage(ctx context.Context, key pg.PageKey, at pg.LSN, report func(string)) error {
	here, err := o.store.Versions(ctx, o.cluster.State().MainBranch(), key, at)
	if errors.Is(err, chunk.ErrNotHere) {
		return nil // it was evicted, or is not this node's
	}
	if err != nil {
		if ctx.Err() != nil {
			return err
		}
		report(fmt.Sprintf("page %s at %s: on this node: %v", key, at, err))
		return nil
	}
	read := o.Source.VersionsFromBase
	if key.Block%2 == 1 { // half of the sample goes through image layers
		read = o.Source.Versions
	}
	there, err := read(ctx, o.cluster.State().MainBranch(), key, at)
	if err != nil {
		if ctx.Err() != nil || store.Temporary(err) && errors.Is(err, store.ErrUnavailable) {
			return err
		}
		report(fmt.Sprintf("page %s at %s: in the object store: %v", key, at, err))
		return nil
	}
	same, unlike := o.store.SameVersions(o.cluster.State().MainBranch(), key, here, there)
	if same {
		return nil
	}
	if same, err = o.sameCollected(ctx, key, at, here, there); err != nil && ctx.Err() != nil {
		return err
	}
	if !same {
		text := fmt.Sprintf("page %s at %s: the %d versions on this node differ from the %d in the object store", key, at, len(here), len(there))
		if unlike != nil {
			text += ": " + unlike.Error()
		}
		report(text)
	}
	return nil
}

// sameCollected tells whether two lists of a page's versions come to the same, where one of them may have been collected: an image stands for a chain then,
// and what was cut off is missing.
func (o *Objects) sameCollected(ctx context.Context, key pg.PageKey, at pg.LSN, here, there []chunk.PageVersion) (bool, error) {
	main := o.cluster.State().MainBranch()
	var cut pg.LSN
	done := errors.New("found")
	if key.Spc != 0 {
		err := o.store.Sizes(ctx, main, key.RelFork, func(v chunk.SizeVersion) error {
			if v.LSN <= at && v.Cuts(key.Block) {
				cut = v.LSN
				return done
			}
			return nil
		})
		if err != nil && !errors.Is(err, done) {
			return false, err
		}
	}
	// Even without any collection, the page store leaves out the versions from before a drop.
	from, _ := o.store.Since(main, o.store.Shard(key))
	if p, _ := o.store.Progress(main); cut == 0 && p.Horizon == 0 && from <= p.Start {
		return false, nil
	}
	older := func(v chunk.PageVersion) bool { return v.LSN <= cut }
	here, there = slices.DeleteFunc(here, older), slices.DeleteFunc(there, older)
	if len(here) == 0 || len(there) == 0 {
		return len(here) == len(there), nil
	}
	a, b := make(pg.Page, pg.BlockSize), make(pg.Page, pg.BlockSize)
	wholeHere, errHere := o.store.Compose(main, key, here, a)
	wholeThere, errThere := o.store.Compose(main, key, there, b)
	if !wholeHere || !wholeThere { // the rest lies in another database, of which this one is a copy
		return here[0].LSN == there[0].LSN, nil
	}
	if errHere != nil || errThere != nil {
		return errHere != nil && errThere != nil, nil
	}
	return here[0].LSN == there[0].LSN && bytes.Equal(a, b), nil
}
