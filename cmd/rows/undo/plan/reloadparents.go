package plan

import (
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// A lost and a loaded row that refer to the same key are one row only if their parents are. Otherwise, later work on
// the loaded row would pass to the lost row's owner. This file separates such pairs, and then their descendants.

// pairings has an entry for each reload, by the OID of its lost table. It is nil if the rows cannot be paired.
type pairings map[pg.Oid]*pairing

// rowPair is a loaded row and its partner.
type rowPair struct {
	of     *pairing
	loaded int
}

// pairGraph records which pairs depend on which.
type pairGraph struct {
	pairings  pairings
	relations map[pg.Oid]*pgcatalog.Relation // before the transactions
	children  map[rowPair][]rowPair
	strangers []rowPair // whose parents are no pair
}

func (p *planner) separateStrangers(ctx context.Context, all pairings) error {
	if p.Options.TrustKeys || len(all) == 0 {
		return nil
	}
	references, err := p.referencesBefore(ctx, p.pasts, p.Outline.Set.First())
	if err != nil {
		return err
	}
	g := &pairGraph{pairings: all, children: map[rowPair][]rowPair{}}
	if g.relations, err = p.RelationsAt(ctx, p.Outline.Set.First().Start); err != nil {
		return err
	}
	for _, r := range references {
		if err := g.add(r); err != nil {
			return err
		}
	}
	for queue := g.strangers; len(queue) > 0; queue = queue[1:] {
		if pair := queue[0]; pair.of.partners[pair.loaded] != noPartner {
			pair.of.partners[pair.loaded] = noPartner
			pair.of.unproven++
			queue = append(queue, g.children[pair]...)
		}
	}
	return nil
}

// pairingOf takes a lost table or one of its partitions.
func (g *pairGraph) pairingOf(table pg.Oid) (_ *pairing, reloaded bool) {
	for r := g.relations[table]; r != nil; r = g.relations[r.Parent] {
		p, ok := g.pairings[r.Oid]
		if p != nil {
			return p, true
		}
		reloaded = reloaded || ok
	}
	return nil, reloaded
}

func (g *pairGraph) add(r *Reference) error {
	if _, reloaded := g.pairingOf(r.Parent.OID); !reloaded {
		return nil
	}
	parents := map[keyDigest]rowPair{}
	err := g.eachAgreeing(r.Parent, func(pair rowPair, key keyDigest, _ bool) { parents[key] = pair })
	if err != nil {
		return err
	}
	return g.eachAgreeing(r.Child, func(pair rowPair, key keyDigest, proven bool) {
		if proven {
			return
		}
		if parent, ok := parents[key]; ok {
			g.children[parent] = append(g.children[parent], pair)
		} else {
			g.strangers = append(g.strangers, pair)
		}
	})
}

// eachAgreeing passes on the pairs whose rows have the same key at one end of a foreign key. A pair is proven if they
// also agree in a second key of other columns.
func (g *pairGraph) eachAgreeing(end *rowchange.Table, fn func(pair rowPair, key keyDigest, proven bool)) error {
	p, _ := g.pairingOf(end.OID)
	if p == nil {
		return nil
	}
	columns := p.sharedColumns(end, end.KeyNumbers())
	if columns == nil {
		return nil
	}
	inEnd := func(i int) bool { return slices.Contains(columns, i) }
	return p.loaded.each(func(n int, c rowchange.Change) error {
		if p.partners[n] == noPartner {
			return nil
		}
		partner, err := p.lost.get(p.partners[n])
		if err != nil {
			return err
		}
		lost := p.arrange(partner.Table, partner.Old)
		loaded := p.arrange(c.Table, c.New)
		proves := func(key []int) bool { return !slices.ContainsFunc(key, inEnd) && agreeIn(key, lost, loaded) }
		if within(g.relations, partner.Table.OID, end.OID) && agreeIn(columns, lost, loaded) {
			fn(rowPair{p, n}, digestColumns(lost, columns), slices.ContainsFunc(p.secondKeys, proves))
		}
		return nil
	})
}
