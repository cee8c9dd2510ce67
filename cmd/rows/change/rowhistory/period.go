package rowhistory

import (
	"context"
	"reflect"
	"slices"

	"everpage/cmd/rows/read/timeline"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file divides the requested span by the table's timeline. A table and all its partitions count as one definition.

// period is a span, both ends included, in which the table has one definition.
type period struct {
	*definition
	from, to pg.LSN
	commit   mvcc.Commit // that ends at from and changed the definition, if there is one
	tuples   []*tuple    // that had the key
	span     *mvcc.Span  // finds the commits of tuples; opened on first use
}

// periods divides the request's span. named is an LSN at which the table exists.
//
// Bisection finds the changes of the definition. It would miss one that was taken back, but files are never taken into
// use again, and columns come back only under their old types. That leaves the table's own creation and removal, which
// named separates, partitions that came and went, which have left tuples in pg_inherits, and a database that moved to
// another tablespace and back, which has left some in pg_database. A name that was changed and changed back may be missed.
func (r *reader) periods(ctx context.Context, named pg.LSN) ([]*period, error) {
	periods, err := r.divide(ctx, r.From, []pg.LSN{max(named, r.From), r.To})
	if err != nil {
		return nil, err
	}
	// Divide each period again at the commits that bisection may have missed.
	for i := 0; i < len(periods); i++ {
		p := periods[i]
		probes, err := r.revisions(ctx, p)
		if err != nil {
			return nil, err
		}
		if len(probes) == 0 {
			continue
		}
		parts, err := r.divide(ctx, p.from, append(probes, p.to))
		if err != nil {
			return nil, err
		}
		parts[0].commit = p.commit
		periods = slices.Replace(periods, i, i+1, parts...)
	}
	return periods, nil
}

// divide returns the periods from an LSN up to the last of the ascending probes.
func (r *reader) divide(ctx context.Context, from pg.LSN, probes []pg.LSN) ([]*period, error) {
	t := timeline.Timeline[*definition]{Lineage: r.past, Define: r.define, Equal: func(a, b *definition) bool { return reflect.DeepEqual(a, b) }}
	if err := t.Read(ctx, append([]pg.LSN{from}, probes...), nil); err != nil {
		return nil, err
	}
	var periods []*period
	for i, p := range t.Periods {
		periods = append(periods, &period{definition: t.Definitions[i], from: p.After, to: p.Until, commit: p.Began})
	}
	return periods, nil
}

// revisions returns the LSNs around the commits in a period that added or removed one of the table's descendants, or
// that changed the row of its database.
func (r *reader) revisions(ctx context.Context, p *period) ([]pg.LSN, error) {
	defer func() { p.span = nil }() // release its caches
	if !p.exists() {
		return nil, nil
	}
	children, err := r.changedRows(ctx, p, p.inherits, 4, p.tree) // by inhparent
	if err != nil {
		return nil, err
	}
	databases, err := r.changedRows(ctx, p, p.databases, 0, []pg.Oid{r.database})
	if err != nil {
		return nil, err
	}
	var commits []pg.LSN
	for _, t := range slices.Concat(children, databases) {
		for _, at := range []pg.LSN{t.Born.Start, t.Born.End, t.Died.End} {
			// This also skips Born and Died outside the period, which are zero.
			if at > p.from {
				commits = append(commits, at)
			}
		}
	}
	slices.Sort(commits)
	return slices.Compact(commits), nil
}

// changedRows returns the committed tuples on a catalog's changed pages that have one of some OIDs at an offset.
func (r *reader) changedRows(ctx context.Context, p *period, catalog pg.RelFileLocator, offset int, oids []pg.Oid) ([]*mvcc.Version, error) {
	return r.collectChanged(ctx, p, catalog, pageRanges{}, func(tuples []mvcc.Tuple) ([]mvcc.Tuple, error) {
		return slices.DeleteFunc(tuples, func(t mvcc.Tuple) bool {
			data := t.Tuple[t.Hoff():]
			return len(data) < offset+4 || !slices.Contains(oids, le.Uint32(data[offset:]))
		}), nil
	})
}
