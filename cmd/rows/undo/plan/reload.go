package plan

import (
	"context"
	"maps"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/schema/migration"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/trace/rowpair"
	"everpage/wal/pg"
)

// A table is reloaded if the transactions dropped it and filled its successor, as a dump does. With EmptyNewTables, this
// file holds back the lost rows of the one and the loaded rows of the other. Package rowpair turns them into changes of the
// successor, which are then undone like any others. A row that is equal in both is no change, so later work on it stays.
//
// For example, the table had Ann and Bob, and the dump has the same Ann and Cy. The changes are a deletion of Bob and an
// insertion of Cy. Two rows that are found to be the same, as Ann's are, form a pair.

// reload is a table or partition tree and its successor.
type reload struct {
	lostOID, loadedOID pg.Oid
	lost, loaded       rowpair.Rows
}

// findReloads finds the created tables that have the names of dropped ones. It returns each reload under both OIDs.
func findReloads(d *objects.Difference) map[pg.Oid]*reload {
	dropped := map[string]pg.Oid{}
	for _, o := range d.Destroyed {
		if o.Kind == "table" {
			dropped[o.Label] = o.OID
		}
	}
	reloads := map[pg.Oid]*reload{}
	for _, o := range d.Created {
		if former, ok := dropped[o.Label]; ok {
			r := &reload{lostOID: former, loadedOID: o.OID}
			reloads[former] = r
			reloads[o.OID] = r
		}
	}
	return reloads
}

// PairedReload is what a plan keeps of a reload whose rows were paired.
type PairedReload struct {
	Unproven int64 // the lost rows whose keys went to loaded rows that may be older versions of them

	lostOID         pg.Oid                 // of the dropped table
	dropped, loaded *rowchange.Transaction // the last ones that changed the dropped table and its successor
	firstLoaded     *rowchange.Transaction // the first one that changed the successor
}

// PairedReload returns the reload of which a table is either side, or nil.
func (p *Plan) PairedReload(table pg.Oid) *PairedReload { return p.paired[table] }

// addOrHold holds the changes of reloaded tables back until both sides have been read.
func (s *spooler) addOrHold(ctx context.Context, c rowchange.Change) error {
	oid := c.Table.Top().OID
	r := s.reloads[oid]
	if r != nil && oid == r.loadedOID {
		if err := s.refuseLostUpdate(&c); err != nil {
			return err
		}
	}
	switch {
	case r == nil, !s.Options.EmptyNewTables:
		return s.add(ctx, c)
	case oid == r.lostOID:
		return r.lost.Add(s.reloadedRows, c, s.Outline.Set.Of(c.XID))
	}
	return r.loaded.Add(s.reloadedRows, c, s.Outline.Set.Of(c.XID))
}

// refuseLostUpdate fails for a row that the transactions both loaded and deleted, if another one changed it in between. It
// is no net change, so it is paired with no lost row. An equal lost row would then return without that update.
func (s *spooler) refuseLostUpdate(c *rowchange.Change) error {
	if c.Kind != rowchange.Delete || len(c.Steps) == 0 || c.Steps[0].Kind != rowchange.Insert {
		return nil
	}
	i := slices.IndexFunc(c.Steps, func(step rowchange.Step) bool { return !step.Selected && len(step.Changed) > 0 })
	if i < 0 {
		return nil
	}
	return Refusef("cannot undo %s: transaction %d updated a row of table %s after its reload, and transaction %d deleted it; "+
		"undo the newer transactions first, beginning with: everpage undo --xid %[4]d", s.Subject(), c.Steps[i].XID, rowout.Escape(c.Table.Top().String()), c.XID)
}

// addReloads plans the rows that addOrHold has held back. It pairs all tables first, since a pair of children may depend
// on whether their parents are a pair.
func (s *spooler) addReloads(ctx context.Context) error {
	if !s.Options.EmptyNewTables {
		return nil
	}
	var ordered []*reload
	all := rowpair.Pairings{}
	for _, oid := range slices.Sorted(maps.Keys(s.reloads)) {
		if r := s.reloads[oid]; oid == r.loadedOID {
			p, err := s.pair(r)
			if err != nil {
				return err
			}
			ordered = append(ordered, r)
			all[r.lostOID] = p
		}
	}
	if err := s.separateStrangers(ctx, all); err != nil {
		return err
	}
	for _, r := range ordered {
		if err := s.addReload(ctx, r, all[r.lostOID]); err != nil {
			return err
		}
	}
	return nil
}

// pair returns nil if the rows of the two tables cannot be paired.
func (s *spooler) pair(r *reload) (*rowpair.Pairing, error) {
	p, err := rowpair.Pair(&r.lost, &r.loaded, s.Options.TrustKeys)
	if err != nil || p == nil {
		return nil, err
	}
	if s.recordsIn(r.loaded.Table) == migration.NoRecords {
		return p, nil
	}
	// A table of migration records is paired only if the loaded rows are an older copy: a subset of the lost ones.
	// Otherwise the tool has written its own records.
	older := true
	err = p.Each(func(c rowchange.Change) error {
		older = older && c.Kind == rowchange.Delete
		return nil
	})
	if err != nil || !older {
		return nil, err
	}
	return p, nil
}

// addReload plans the changes of a reload, and records it in the plan if it has a pairing. p may be nil.
func (s *spooler) addReload(ctx context.Context, r *reload, p *rowpair.Pairing) error {
	if p == nil {
		return s.addUnpaired(ctx, r)
	}
	paired := &PairedReload{Unproven: p.Unproven, lostOID: r.lostOID, dropped: r.lost.Last, loaded: r.loaded.Last, firstLoaded: r.loaded.First}
	s.paired[r.lostOID] = paired
	s.paired[r.loadedOID] = paired
	s.note("columns, constraints and indexes that the load created keep its definitions; missing ones return")
	// This tells the tracer that all rows which the transactions inserted again into this table have been found.
	s.history.tracer.PairedTrees = append(s.history.tracer.PairedTrees, r.loadedOID)
	absences := s.newAbsenceCheck(r.loaded.Last, s.addUnlessEqual)
	if err := p.EachRow(func(c rowchange.Change) error { return absences.add(ctx, c) }); err != nil {
		return err
	}
	return absences.flush(ctx)
}

// addUnlessEqual plans a change of a pairing. An equal pair needs no undo, unless others had the row between the drop and
// the load (absence.go).
func (s *spooler) addUnlessEqual(ctx context.Context, c rowchange.Change) error {
	if rowpair.IsEqualPair(&c) && !s.hasInterruptedAbsence(&c) {
		if len(c.Absences) > 0 { // one transaction dropped the row, and another loaded it
			s.noteCanceled()
		}
		return nil
	}
	return s.add(ctx, c)
}

// addUnpaired plans the lost and the loaded rows as they came, as changes of two tables.
func (s *spooler) addUnpaired(ctx context.Context, r *reload) error {
	add := func(_ int, c rowchange.Change) error { return s.add(ctx, c) }
	if err := r.lost.Each(add); err != nil {
		return err
	}
	return r.loaded.Each(add)
}

// separateStrangers takes apart the pairs whose parents are different rows, going by the foreign keys of the lost tables.
//
// Two equal orders of customer 1 are not the same order if the dump's customer 1 is somebody else.
func (p *planner) separateStrangers(ctx context.Context, all rowpair.Pairings) error {
	if p.Options.TrustKeys || len(all) == 0 {
		return nil
	}
	references, err := p.referencesBefore(ctx, p.pasts, p.Outline.Set.First())
	if err != nil {
		return err
	}
	relations, err := p.RelationsAt(ctx, p.Outline.Set.First().Start)
	if err != nil {
		return err
	}
	var keys []rowpair.ForeignKey
	for _, r := range references {
		keys = append(keys, rowpair.ForeignKey{Child: r.Child, Parent: r.Parent})
	}
	return all.SeparateStrangers(keys, relations)
}
