package rowtrace

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// This file lists where the rows of a referenced table are stored during a search for the holders of its keys (see
// tenure.go). For a partitioned table that changes over time: attaching or detaching a partition adds or removes keys
// without writing a row.

// leaf is a table or partition that stores rows of the referenced table, with the columns of that table.
type leaf struct {
	*rowchange.Table
	existsAt      pg.LSN // a position at which it exists
	attachedLater bool   // it was no leaf at From
	detached      bool   // it exists at Until, but is no longer a leaf
}

// findLeaves sets s.leaves from the catalogs at four positions: where the referenced table is described, both ends of the
// search, and the end of the history. A leaf's epochs include its successors, so those are not listed again.
func (s *keySearch) findLeaves(ctx context.Context) error {
	initial, err := s.catalog(ctx, s.Parent.DatabaseOID, s.From)
	if err != nil {
		return err
	}
	final, err := s.catalog(ctx, s.Parent.DatabaseOID, s.Until.LSN)
	if err != nil {
		return err
	}
	first, last := s.leavesIn(initial), s.leavesIn(final)
	seen := map[pg.Oid]bool{}
	for _, at := range []pg.LSN{s.At, s.From, s.Last, s.Until.LSN} {
		c, err := s.catalog(ctx, s.Parent.DatabaseOID, at)
		if err != nil {
			return err
		}
		for _, l := range s.leaves {
			if holder, err := s.tableOrSuccessor(ctx, l.Table, at); err != nil {
				return err
			} else if holder != nil {
				seen[holder.Oid] = true
			}
		}
		found := s.leavesIn(c)
		maps.DeleteFunc(found, func(oid pg.Oid, _ bool) bool { return seen[oid] })
		tables, err := s.describeLeaves(ctx, c, at, found)
		if err != nil {
			return err
		}
		for _, t := range tables {
			detached := final.Relations[t.OID] != nil && !last[t.OID]
			s.leaves = append(s.leaves, leaf{Table: t, existsAt: at, attachedLater: !first[t.OID], detached: detached})
		}
	}
	return nil
}

// leavesIn returns the OIDs of the readable leaves of the referenced table, or of its successor.
func (s *keySearch) leavesIn(c pageread.Catalog) map[pg.Oid]bool {
	leaves := map[pg.Oid]bool{}
	root := cmp.Or(c.Relations[s.Parent.OID], namesake(c, s.Parent))
	for oid, r := range c.Relations {
		if r.Kind != pageread.OrdinaryTable || pageread.WhyUnreadable(r) != "" {
			continue
		}
		for ; r != nil; r = c.Relations[r.Parent] {
			if r == root {
				leaves[oid] = true
			}
		}
	}
	return leaves
}

// describeLeaves gives each column of the referenced table the name and the number that it has in some leaves at an LSN.
//
// A partition has the column names of its table, but may number them differently. So a column's number in the table gives
// its name at the LSN, and that name gives its number in the leaf, or 0 if the leaf lacks it.
func (s *keySearch) describeLeaves(ctx context.Context, c pageread.Catalog, at pg.LSN, leaves map[pg.Oid]bool) (tables []*rowchange.Table, _ error) {
	parent := s.Parent
	if len(leaves) == 0 {
		return nil, nil
	} else if leaves[parent.OID] {
		return []*rowchange.Table{parent}, nil
	}
	scanner := tabledef.Open(ctx, datadir.CatalogSource(s.lineage()), at, s.database(parent.DatabaseOID, at))
	layouts := scanner.Layouts(ctx, func(oid pg.Oid) bool { return leaves[oid] || oid == parent.OID })
	for _, oid := range slices.Sorted(maps.Keys(leaves)) {
		r := c.Relations[oid]
		t := &rowchange.Table{DatabaseOID: parent.DatabaseOID, OID: oid, Schema: r.Schema, Name: r.Name, Root: parent, Key: parent.Key}
		for _, column := range parent.Columns {
			// A Hidden attribute is dropped or virtual, and the column then keeps the name that it was described with.
			if own := layouts[parent.OID].Attributes; column.Number <= len(own) && !own[column.Number-1].Hidden {
				column.Name = own[column.Number-1].Name
			}
			column.Number = 1 + slices.IndexFunc(layouts[oid].Attributes, func(a tabledef.Attribute) bool { return a.Name == column.Name })
			t.Columns = append(t.Columns, column)
		}
		tables = append(tables, t)
	}
	return tables, scanner.Err
}
