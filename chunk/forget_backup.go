package chunk

import (
	"context"
	"errors"
	"slices"

	"everpage/chunk/format"
	"everpage/redo"
	"everpage/wal/pg"
)

// This file decides whether the backup can bring back pages of a dropped fork; see forget.go. It cannot in two cases:
//
//   - No layer serves a moment at which the fork existed. The headers of the layers tell that. But a shard that hardly
//     changes keeps its base layer for years.
//   - The layers reach beyond the drop, and a search finds no page of the fork in them.
//
// Both stay true, because an upload serves no moment that the layers before it did not (backup/served.go), and all stores
// have versions of the same pages for a moment. The optional images of nested.go are the exception, so the second case
// does not apply to directories that may have some.

// Served describes the reads that the layers of a lineage can answer.
type Served struct {
	From pg.LSN   // the oldest Layer.Lo of a base layer
	Pins []pg.LSN // all their Layer.Pins
	To   pg.LSN   // the layers of all shards reach this LSN

	// Absent, if set, returns those of some ascending forks of which no layer has a page version up to an LSN. It may
	// omit any of them.
	Absent func(ctx context.Context, forks []pg.RelFork, upTo pg.LSN) ([]pg.RelFork, error)
}

// mayServe reports whether a layer may serve a moment at which a fork existed.
func (s *Served) mayServe(c candidate) bool {
	mayExist := func(at pg.LSN) bool { return at < c.dropped && !slices.Contains(c.absent, at) }
	return s.From < c.dropped || slices.ContainsFunc(s.Pins, mayExist)
}

// approve returns the candidates whose pages the backup cannot bring back, with the LSNs of their drops.
func (c *collector) approve(candidates []candidate) (map[pg.RelFork]pg.LSN, error) {
	approved := map[pg.RelFork]pg.LSN{}
	if len(candidates) == 0 {
		return approved, nil
	}
	if c.served == nil {
		c.served = new(c.opt.Backup(c.ctx))
	}
	nested, err := c.s.nestedCopies(c.b.num)
	if err != nil {
		return nil, err
	}
	var searched []pg.RelFork
	var upTo pg.LSN
	drops := map[pg.RelFork]pg.LSN{}
	for _, k := range candidates {
		switch {
		case !c.served.mayServe(k):
			approved[k.fork] = k.dropped
		case k.dropped <= c.served.To && !nested[redo.DatabaseDir{Spc: k.fork.Spc, DB: k.fork.DB}]:
			searched = append(searched, k.fork)
			drops[k.fork] = k.dropped
			upTo = max(upTo, k.dropped)
		}
	}
	if len(searched) == 0 || c.served.Absent == nil {
		return approved, nil
	}
	absent, err := c.served.Absent(c.ctx, searched, upTo)
	if err != nil { // collection goes on without the object store
		c.s.log.Info("the keys of dropped relations stay until the next pass", "branch", c.b.num, "reason", err)
		c.served.Absent = nil
		return approved, nil
	}
	for _, fork := range absent {
		approved[fork] = drops[fork]
	}
	return approved, nil
}

// Holds returns those of some ascending relation forks of which a shard's layer has a page. Each search skips all forks
// up to the next one that the layer has, so a run of absent forks costs one block.
func (f *LayerFile) Holds(ctx context.Context, forks []pg.RelFork) ([]pg.RelFork, error) {
	var held []pg.RelFork
	for len(forks) > 0 {
		next, ok, err := f.firstFrom(ctx, format.PagePrefix(f.Branch, f.Shard, pg.PageKey{RelFork: forks[0]}))
		if err != nil || !ok {
			return held, err
		}
		next.SetBlock(0)
		passed, found := slices.BinarySearchFunc(forks, next.PageKey(), func(fork pg.RelFork, first pg.PageKey) int {
			return pg.PageKey{RelFork: fork}.Compare(first)
		})
		if found {
			held = append(held, forks[passed])
			passed++
		}
		if passed == 0 { // the page is not one of this shard
			return nil, format.ErrShape
		}
		forks = forks[passed:]
	}
	return held, nil
}

var errFirstFound = errors.New("the first object was found")

// firstFrom returns the layer's first object at or after start. ok is false if there is none.
func (f *LayerFile) firstFrom(ctx context.Context, start format.Prefix) (first format.Prefix, ok bool, err error) {
	if err := ctx.Err(); err != nil {
		return first, false, err
	}
	i := f.partOf(&start)
	if i == len(f.parts) {
		return first, false, nil
	}
	t, err := f.table(ctx, i)
	if err != nil {
		return first, false, err
	}
	err = t.each(start[:], nil, nil, func(p *format.Prefix, _ pg.LSN, _ []byte) error {
		first = *p
		return errFirstFound
	})
	switch {
	case errors.Is(err, errFirstFound):
		return first, true, nil
	case err == nil: // the footer promised an object
		return first, false, format.ErrShape
	}
	return first, false, err
}
