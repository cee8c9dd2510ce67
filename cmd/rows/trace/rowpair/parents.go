package rowpair

import (
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// A lost and a loaded row that refer to the same key are one row only if their parents are. Otherwise, later work on
// the loaded row would pass to the lost row's owner. This file separates such pairs, and then their descendants.

// Pairings has an entry for each reload, by the OID of its lost table. An entry is nil if the rows cannot be paired.
type Pairings map[pg.Oid]*Pairing

// ForeignKey is a foreign key from before the reload. The Key of each table lists the constraint's columns in that table.
type ForeignKey struct{ Child, Parent *rowchange.Table }

// pair is a loaded row, given by its index, and its partner: the lost row that it is taken to be.
type pair struct {
	of     *Pairing
	loaded int
}

// pairGraph records which pairs depend on which.
type pairGraph struct {
	pairings  Pairings
	relations map[pg.Oid]*pgcatalog.Relation
	children  map[pair][]pair
	strangers []pair // whose parents are no pair
}

// SeparateStrangers takes apart the pairs whose parents are different rows. relations are those from before the reload.
func (all Pairings) SeparateStrangers(keys []ForeignKey, relations map[pg.Oid]*pgcatalog.Relation) error {
	g := &pairGraph{pairings: all, relations: relations, children: map[pair][]pair{}}
	for _, key := range keys {
		if err := g.add(key); err != nil {
			return err
		}
	}
	// partners has the index of each loaded row's partner. Unproven counts the rows that share a key but are no pair.
	for queue := g.strangers; len(queue) > 0; queue = queue[1:] {
		if p := queue[0]; p.of.partners[p.loaded] != noPartner {
			p.of.partners[p.loaded] = noPartner
			p.of.Unproven++
			queue = append(queue, g.children[p]...)
		}
	}
	return nil
}

// ancestry returns a table and the tables of which it is a partition.
func (g *pairGraph) ancestry(table pg.Oid) (oids []pg.Oid) {
	for r := g.relations[table]; r != nil; r = g.relations[r.Parent] {
		oids = append(oids, r.Oid)
	}
	return oids
}

// pairingOf returns the pairing of a lost table or of one of its partitions. reloaded may be true without a pairing;
// every row that refers to such a table is then a stranger.
func (g *pairGraph) pairingOf(table pg.Oid) (_ *Pairing, reloaded bool) {
	for _, oid := range g.ancestry(table) {
		p, ok := g.pairings[oid]
		if p != nil {
			return p, true
		}
		reloaded = reloaded || ok
	}
	return nil, reloaded
}

// add enters each pair of a foreign key's child table below the pair that it refers to, or else among the strangers.
func (g *pairGraph) add(key ForeignKey) error {
	if _, reloaded := g.pairingOf(key.Parent.OID); !reloaded {
		return nil
	}
	parents := map[keyDigest]pair{}
	err := g.eachPair(key.Parent, func(parent pair, value keyDigest) { parents[value] = parent })
	if err != nil {
		return err
	}
	return g.eachPair(key.Child, func(child pair, value keyDigest) {
		if parent, ok := parents[value]; ok {
			g.children[parent] = append(g.children[parent], child)
		} else {
			g.strangers = append(g.strangers, child)
		}
	})
}

// eachPair passes on the pairs at one end of a foreign key, with the value of that key unless it has a NULL.
func (g *pairGraph) eachPair(end *rowchange.Table, fn func(pair, keyDigest)) error {
	p, _ := g.pairingOf(end.OID)
	if p == nil {
		return nil
	}
	// This is nil if the successor lacks a column of the foreign key.
	columns := p.sharedColumns(end, end.KeyNumbers())
	if columns == nil {
		return nil
	}
	for loaded, partner := range p.partners {
		if partner == noPartner {
			continue
		}
		lost, err := p.lost.get(partner)
		if err != nil {
			return err
		}
		row := p.arrange(lost.Table, lost.Old)
		// A pairing covers a whole partition tree, but the foreign key may be that of one partition.
		hasNull := slices.ContainsFunc(columns, func(i int) bool { return row[i] == nil })
		if !hasNull && slices.Contains(g.ancestry(lost.Table.OID), end.OID) {
			fn(pair{p, loaded}, digestColumns(row, columns))
		}
	}
	return nil
}
