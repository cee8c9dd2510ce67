package rowhistory

import (
	"context"
	"fmt"
	"math"
	"slices"

	"everpage/cmd/compute/sortorder"
	"everpage/cmd/rows/read/stored"
	"everpage/wal/pg"
)

// This file decides whether an index on text can be searched. The clone compares the values, and would miss entries if
// this machine's collations differ from those under which the index was written.

// lowestIndexFile returns the lowest relfilenode among the indexes that a search may use.
func (p *period) lowestIndexFile() pg.Oid {
	lowest := pg.Oid(math.MaxUint32)
	for _, l := range p.leaves {
		for _, x := range l.indexes {
			lowest = min(lowest, x.file.Rel)
		}
	}
	return lowest
}

// sortsAlike reports whether the clone compares a column's values in the order that its indexes had at both ends of a
// period. A failover in between may have changed that order.
func (r *reader) sortsAlike(ctx context.Context, p *period, out *stored.Printer, c column) (bool, error) {
	oid := c.Collation
	if c.base == typeJSONB { // its strings have the database's collation
		oid = sortorder.DefaultCollation
	}
	if oid == 0 {
		return true, nil
	}
	cluster, err := r.catalogs.Cluster(ctx, p.to)
	if err != nil {
		return false, err
	}
	clone := sortorder.On(out.Conn, cluster.Major)
	collations, err := clone.Collations(ctx, []string{fmt.Sprint(oid)})
	if err != nil {
		return false, err
	}
	collations = slices.DeleteFunc(collations, func(c sortorder.Collation) bool { return c.OID != oid })
	// Collations may add the database's own, and omits those on which all machines agree, such as "C".
	if len(collations) == 0 {
		return true, nil
	}
	for _, at := range []pg.LSN{p.from, p.to} {
		snapshot, err := r.pages.Snapshot(ctx, r.at(at))
		if err != nil {
			return false, err
		}
		// The record says how the source server sorted text at that position.
		record, err := sortorder.ReadRecord(ctx, snapshot, at)
		if err != nil {
			return false, err
		}
		findings, err := clone.Compare(ctx, record, collations)
		if err != nil {
			return false, err
		}
		// If the source itself has changed the order, older indexes may still have the former one. Their age is judged
		// by their file numbers, so the lowest decides.
		findings[0] = record.OnIndex(findings[0], p.lowestIndexFile())
		if findings.Verdict() != sortorder.NoDifference {
			r.note("no index on column %q is used: %s", c.Name, findings.Summary())
			return false, nil
		}
	}
	return true, nil
}
