package plan

import (
	"context"
	"crypto/sha256"
	"maps"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/spoolfile"
	"everpage/wal/pg"
)

// A table is reloaded if the transactions dropped it and filled its successor, as a dump does. With EmptyNewTables, this
// file turns the rows of both into changes of the successor, which are then undone like any others:
//
//   - A lost row and an equal loaded one are no change, so later work on that row stays.
//   - If they have the same key and agree in a second unique index, they are one row that was updated.
//   - Any other lost row was deleted, and any other loaded row inserted, even under the same key.
//
// Equal references to different parents are not equal; see reloadparents.go.

// reload is a table or partition tree and its successor.
type reload struct {
	lost, loaded heldRows
	// unproven counts the lost rows whose keys went to loaded rows that may be older versions of them.
	unproven int64
}

// findReloads returns them by the OIDs of both tables.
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
			r := &reload{lost: heldRows{oid: former}, loaded: heldRows{oid: o.OID}}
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
}

// PairedReload returns the reload of which a table is either side, or nil.
func (p *Plan) PairedReload(table pg.Oid) *PairedReload { return p.paired[table] }

// addOrHold holds the changes of reloaded tables back until both sides have been read.
func (s *spooler) addOrHold(ctx context.Context, c rowchange.Change) error {
	oid := c.Table.Top().OID
	r := s.reloads[oid]
	switch {
	case r == nil:
		return s.add(ctx, c)
	case oid == r.lost.oid:
		return r.lost.add(s.held, c, s.Outline.Set.Of(c.XID))
	}
	return r.loaded.add(s.held, c, s.Outline.Set.Of(c.XID))
}

// addReloads follows the last call of addOrHold.
func (s *spooler) addReloads(ctx context.Context) error {
	var ordered []*reload
	all := pairings{}
	for _, oid := range slices.Sorted(maps.Keys(s.reloads)) {
		if r := s.reloads[oid]; oid == r.loaded.oid {
			p, err := s.pair(ctx, r)
			if err != nil {
				return err
			}
			ordered = append(ordered, r)
			all[r.lost.oid] = p
		}
	}
	if err := s.separateStrangers(ctx, all); err != nil {
		return err
	}
	for _, r := range ordered {
		if err := s.addReload(ctx, r, all[r.lost.oid]); err != nil {
			return err
		}
	}
	return nil
}

// pair returns nil if the rows of the two tables cannot be paired.
func (s *spooler) pair(ctx context.Context, r *reload) (_ *pairing, err error) {
	layout := joinLayouts(r.lost.table, r.loaded.table)
	if layout == nil {
		return nil, nil
	}
	p := &pairing{reload: r, jointLayout: layout, trustKeys: s.Options.TrustKeys}
	if p.secondKeys, err = s.secondKeys(ctx, r.lost.table, layout); err != nil {
		return nil, err
	}
	if err := p.match(); err != nil {
		return nil, err
	}
	if s.recordsIn(r.loaded.table) == objects.NoRecords {
		return p, nil
	}
	// A migration tool has written its own records, unless they are an older copy.
	older := true
	err = p.each(func(c rowchange.Change) error {
		older = older && c.Kind == rowchange.Delete
		return nil
	})
	if err != nil || !older {
		return nil, err
	}
	return p, nil
}

func (s *spooler) addReload(ctx context.Context, r *reload, p *pairing) error {
	if p == nil {
		return s.addUnpaired(ctx, r)
	}
	paired := &PairedReload{Unproven: r.unproven, lostOID: r.lost.oid, dropped: r.lost.last, loaded: r.loaded.last}
	s.paired[r.lost.oid] = paired
	s.paired[r.loaded.oid] = paired
	s.note("columns, constraints and indexes that the load created keep its definitions; missing ones return")
	s.history.tracer.Paired = append(s.history.tracer.Paired, r.loaded.oid)
	return p.each(func(c rowchange.Change) error { return s.add(ctx, c) })
}

func (s *spooler) addUnpaired(ctx context.Context, r *reload) error {
	add := func(_ int, c rowchange.Change) error { return s.add(ctx, c) }
	if err := r.lost.each(add); err != nil {
		return err
	}
	return r.loaded.each(add)
}

// pairing finds the net changes of a reload.
type pairing struct {
	*reload
	*jointLayout
	secondKeys [][]int
	trustKeys  bool
	partners   []int // for each loaded row, the index of the lost one, or noPartner
}

const noPartner = -1

type keyDigest [16]byte

// identify digests the key of a row, or without one, all values that both tables have.
func (p *pairing) identify(row [][]byte) keyDigest {
	columns := p.top.Key
	if len(columns) == 0 {
		columns = p.shared
	}
	return digestColumns(row, columns)
}

func digestColumns(row [][]byte, columns []int) keyDigest {
	var text []byte
	for _, i := range columns {
		text = spoolfile.AppendRecord(text, row[i:i+1])
	}
	sum := sha256.Sum256(text)
	return keyDigest(sum[:])
}

// match sets partners.
func (p *pairing) match() error {
	byKey := map[keyDigest][]int{}
	err := p.lost.each(func(n int, c rowchange.Change) error {
		if len(c.Steps) == 1 && c.Kind == rowchange.Delete {
			key := p.identify(p.arrange(c.Table, c.Old))
			byKey[key] = append(byKey[key], n)
		}
		return nil
	})
	if err != nil {
		return err
	}
	p.partners = slices.Repeat([]int{noPartner}, p.loaded.len())
	return p.loaded.each(func(n int, c rowchange.Change) error {
		if len(c.Steps) > 1 || c.Kind != rowchange.Insert {
			return nil
		}
		loaded := p.arrange(c.Table, c.New)
		key := p.identify(loaded)
		candidates := byKey[key]
		if len(candidates) == 0 {
			return nil
		}
		lost, err := p.lost.get(candidates[0])
		if err != nil {
			return err
		}
		if !p.sameRow(p.arrange(lost.Table, lost.Old), loaded) {
			p.unproven++
			return nil
		}
		p.partners[n] = candidates[0]
		byKey[key] = candidates[1:]
		return nil
	})
}

// each passes on the changes in the joint layout.
func (p *pairing) each(emit func(rowchange.Change) error) error {
	paired := make([]bool, p.lost.len())
	err := p.loaded.each(func(n int, c rowchange.Change) error {
		loaded := p.convert(c)
		if p.partners[n] == noPartner {
			return emit(loaded)
		}
		lost, err := p.lost.get(p.partners[n])
		if err != nil {
			return err
		}
		paired[p.partners[n]] = true
		if update := asUpdate(p.convert(lost), loaded); len(update.Steps[0].Changed) > 0 {
			return emit(update)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return p.lost.each(func(n int, c rowchange.Change) error {
		if paired[n] {
			return nil
		}
		return emit(p.convert(c))
	})
}

// sameRow reports whether a lost and a loaded row with the same key are versions of one row.
func (p *pairing) sameRow(lost, loaded [][]byte) bool {
	differs := func(i int) bool { return !rowout.Equal(lost[i], loaded[i]) }
	agrees := func(key []int) bool { return agreeIn(key, lost, loaded) }
	return p.trustKeys || !slices.ContainsFunc(p.shared, differs) || slices.ContainsFunc(p.secondKeys, agrees)
}

// agreeIn reports whether two rows have equal values, and no nulls, in some columns.
func agreeIn(columns []int, a, b [][]byte) bool {
	return !slices.ContainsFunc(columns, func(i int) bool { return a[i] == nil || !rowout.Equal(a[i], b[i]) })
}

// asUpdate combines the deletion and the insertion of one row.
func asUpdate(lost, loaded rowchange.Change) rowchange.Change {
	step := loaded.Steps[0]
	step.Kind = rowchange.Update
	step.At = min(step.At, lost.Steps[0].At)
	step.Old = lost.Old
	step.From = lost.Steps[0].From
	for i, column := range loaded.Table.Columns {
		if column.Dropped || (!column.Added && !rowout.Equal(lost.Old[i], loaded.New[i])) {
			step.Changed = append(step.Changed, i)
		}
	}
	c := loaded
	c.Kind = rowchange.Update
	c.Link = rowlife.Same
	c.Moved = lost.Table
	c.Old = lost.Old
	c.Steps = []rowchange.Step{step}
	return c
}
