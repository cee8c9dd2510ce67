package reference

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/read/stored"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file reads tenures from the history, and turns their keys into text. Common types, such as integers, are printed at
// once. Others wait for a clone, so that one clone prints the keys of many tables.

// Reader reads the tenures of keys in one database. They are complete only after Finish.
type Reader struct {
	Tracer *rowtrace.Tracer
	Clone  stored.CloneFunc
	Origin pg.LSN // the positions in SQL are offsets from this

	database pg.Oid
	waiting  map[pg.LSN][]unprinted // by a position at which their types exist
}

// unprinted is a tenure whose key needs a server, with the list that it belongs to.
type unprinted struct {
	rowtrace.Tenure
	list *Tenures
}

// Read returns the tenures that a search finds, or nil if each value of the key has always meant one row.
func (r *Reader) Read(ctx context.Context, search rowtrace.KeySearch) (*Tenures, error) {
	if r.waiting == nil {
		r.waiting = map[pg.LSN][]unprinted{}
	}
	parent := search.Parent
	r.database = parent.DatabaseOID
	// All lists share one temporary table, so the id has whatever distinguishes two searches of an undo.
	list := &Tenures{id: fmt.Sprint(parent.OID, parent.KeyNumbers(), search.IncludeVacated, r.Tracer.From), width: len(parent.Key)}
	found := false
	err := r.Tracer.Tenures(ctx, search, func(t rowtrace.Tenure) error {
		found = true
		if key, ok := t.Texts(); ok {
			list.add(int64(t.Until-r.Origin), t.Life, key)
		} else {
			r.waiting[search.At] = append(r.waiting[search.At], unprinted{t, list})
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("could not read the later changes of table %q: %w", parent, err)
	}
	if !found {
		return nil, nil
	}
	return list, nil
}

// Finish prints the keys that wait for a clone.
func (r *Reader) Finish(ctx context.Context) error {
	for at, tenures := range r.waiting {
		database := r.database
		// A database that was dropped and created again had another OID at earlier positions.
		if r.Tracer.DatabaseAt != nil {
			database = r.Tracer.DatabaseAt(database, at)
		}
		err := r.Clone(ctx, pageapi.Position{Branch: r.Tracer.Until.Branch, LSN: at}, func(config *pgconn.Config) error {
			return r.print(ctx, config, database, tenures)
		})
		if err != nil {
			return fmt.Errorf("could not print the keys of referenced rows: %w", err)
		}
	}
	r.waiting = nil
	return nil
}

// print adds tenures to their lists. Each statement prints a run of keys that have the same types.
func (r *Reader) print(ctx context.Context, config *pgconn.Config, database pg.Oid, tenures []unprinted) error {
	const maxRun = 4096
	printer, err := stored.OpenPrinter(ctx, config, database)
	if err != nil {
		return err
	}
	defer printer.Conn.Close(ctx)
	sameType := func(a, b tabledef.Attribute) bool { return a.Type == b.Type }
	for len(tenures) > 0 {
		types := tenures[0].Types
		var keys [][][]byte
		for _, t := range tenures {
			if len(keys) == maxRun || !slices.EqualFunc(t.Types, types, sameType) {
				break
			}
			keys = append(keys, t.Key)
		}
		texts, err := printer.Print(ctx, types, keys)
		if err != nil {
			return err
		}
		for i, t := range tenures[:len(keys)] {
			t.list.add(int64(t.Until-r.Origin), t.Life, texts[i])
		}
		tenures = tenures[len(keys):]
	}
	return nil
}
