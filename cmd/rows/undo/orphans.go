package undo

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"everpage/cmd/rows/trace/rowtrace"
	"everpage/wal/pg"
)

// This file finds the transactions that deleted the parents which returning rows lack.

// maxOrphanKeys bounds the keys that are looked up for one foreign key.
const maxOrphanKeys = 100_000

// orphanKeys are the values of a foreign key in the rows that lack a parent.
type orphanKeys struct {
	*reference
	keys   map[string]bool // as arrayText returns them
	values map[string]bool // of their single columns
}

// readOrphanKeys follows findConflicts.
func (p *Program) readOrphanKeys(db database) (all []orphanKeys, _ error) {
	for _, r := range p.references {
		s := element(p.steps, slices.IndexFunc(p.steps, func(s *step) bool { return s.batch == r.batch }))
		if s == nil || s.keyColumns(r.child) == nil {
			continue
		}
		query := fmt.Sprintf("SELECT DISTINCT %s FROM %s s WHERE n IN (SELECT n FROM %s WHERE step = %d AND %s) LIMIT %d",
			commas(each(s.keyColumns(r.child), oldVersion.value)...), s.staged, conflictsTable, s.id, codeMissingParent.listed(), maxOrphanKeys)
		o := orphanKeys{r, map[string]bool{}, map[string]bool{}}
		err := db.fetch(query, func(rows [][][]byte) error {
			for _, key := range rows {
				o.keys[string(arrayText(key))] = true
				for _, value := range key {
					o.values[string(value)] = true
				}
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
		if len(o.keys) > 0 {
			all = append(all, o)
		}
	}
	return all, nil
}

// findParentDeleters sets Report.ParentsDeletedBy. It ignores the keys that only a server can print.
func (p *Plan) findParentDeleters(ctx context.Context, r *Report) error {
	tracer := &rowtrace.Tracer{Pages: p.Source.Pages, From: p.Set.First().Start, Until: p.Now, Undos: p.Undos, TrustKeys: p.TrustKeys}
	tracer.DatabaseAt = p.databaseAt
	deleters := map[pg.TransactionID]bool{}
	for _, o := range r.orphans {
		wanted := func(value []byte) bool { return o.values[string(value)] }
		search := rowtrace.KeySearch{Parent: o.parent, At: o.at, Last: p.Set.Last().Start, Wanted: wanted, Vacated: true}
		err := tracer.Tenures(ctx, search, func(t rowtrace.Tenure) error {
			key, printed := t.Texts()
			if printed && o.keys[string(arrayText(key))] && t.DeletedBy != 0 && !p.Set.Contains(t.DeletedBy) {
				deleters[t.DeletedBy] = true
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	r.ParentsDeletedBy = slices.Sorted(maps.Keys(deleters))
	return nil
}
