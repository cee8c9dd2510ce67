package sortorder

import (
	"context"
	"maps"
	"slices"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file finds the indexes that a restore marks invalid, from their catalogs' pages.

// TrustBounds are the settings that let the planner rely on each row being within the bounds of its partition. A merge
// join does so when it reads partitions one after the other.
var TrustBounds = []string{
	"enable_partition_pruning", "constraint_exclusion", "enable_partitionwise_join", "enable_partitionwise_aggregate", "enable_mergejoin",
}

// Unsorted returns the valid indexes that may have another order than this machine's, by database.
func (list Findings) Unsorted() map[pg.Oid][]pg.Oid {
	indexes := map[pg.Oid][]pg.Oid{}
	for _, f := range list {
		if len(f.indexes) > 0 {
			indexes[f.database] = append(indexes[f.database], f.indexes...)
		}
	}
	return indexes
}

// Incomplete reports whether Unsorted and Misplaced may have missed something, because a catalog could not be read.
func (list Findings) Incomplete() bool {
	return slices.ContainsFunc(list, func(f Finding) bool { return f.unread })
}

// Misplaced reports whether rows may be in the wrong range partitions.
func (list Findings) Misplaced() bool {
	return slices.ContainsFunc(list, func(f Finding) bool { return f.Verdict.Differs() && len(f.tables) > 0 })
}

// storedIndex is a valid index that has entries.
type storedIndex struct {
	oid, file  pg.Oid
	collations map[pg.Oid]bool // that it may use
}

// readStoredIndexes leaves out partitioned indexes, which REINDEX would not make valid again.
func readStoredIndexes(ctx context.Context, src pgcatalog.Source, at pg.LSN, database pg.Oid) (list []storedIndex, _ error) {
	catalogs, err := pgcatalog.OpenReader(ctx, src, at, database)
	if err != nil {
		return nil, err
	}
	relations, err := readAll(ctx, catalogs, pgClass, "oid", "relfilenode", "relkind", "relpersistence")
	if err != nil {
		return nil, err
	}
	files := map[pg.Oid]pg.Oid{}
	for _, row := range relations {
		if oidOf(row[0]) >= firstUserOID && row[2] == "i" && row[3] != "t" {
			files[oidOf(row[0])] = oidOf(row[1])
		}
	}
	rows, err := readAll(ctx, catalogs, pgIndex, "indexrelid", "indisvalid", "indcollation", "indclass", "indexprs", "indpred")
	if err != nil {
		return nil, err
	}
	parts := map[string]map[pg.Oid]bool{} // by the operator classes, of which few combinations occur
	for _, row := range rows {
		oid, classes := oidOf(row[0]), row[3]
		if files[oid] == 0 || row[1] == "\x00" {
			continue
		}
		if parts[classes] == nil {
			set := map[pg.Oid]bool{}
			addVector(set, classes)
			parts[classes] = map[pg.Oid]bool{}
			if err := addParts(ctx, catalogs, parts[classes], set); err != nil {
				return nil, err
			}
		}
		index := storedIndex{oid, files[oid], maps.Clone(parts[classes])}
		addVector(index.collations, row[2])
		if err := addInputs(index.collations, row[4]+row[5]); err != nil {
			return nil, err
		}
		list = append(list, index)
	}
	return list, nil
}

// firstUserOID is FirstNormalObjectId. The indexes of the system catalogs sort by bytes.
const firstUserOID = 16384

// unsortedOn returns the indexes that may use the collation of a finding, and have another order than this machine's.
func (r Record) unsortedOn(f Finding, indexes []storedIndex) (oids []pg.Oid) {
	for _, index := range indexes {
		if index.collations[f.OID] && r.OnIndex(f, index.file).Verdict.Differs() {
			oids = append(oids, index.oid)
		}
	}
	return oids
}
