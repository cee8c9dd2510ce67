package rowchange

import (
	"context"
	"maps"
	"slices"

	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file tells which columns were added, dropped, renamed or retyped between two positions. A dropped column keeps its
// row in pg_attribute, with the type 0.

// ColumnEventKind says what happened to a column.
type ColumnEventKind string

// The values of ColumnEventKind.
const (
	ColumnAdded   ColumnEventKind = "add"
	ColumnDropped ColumnEventKind = "drop"
	ColumnRetyped ColumnEventKind = "retype"
	ColumnRenamed ColumnEventKind = "rename"
)

// ColumnEvent is a change to the definition of a column.
type ColumnEvent struct {
	Name    string          `json:"name"`
	Kind    ColumnEventKind `json:"kind"`
	OldName string          `json:"old_name,omitempty"` // with ColumnRenamed
}

// ColumnEvents compares the columns of the relations that a database has at both LSNs, without a clone. The names are in
// the database's encoding.
func (s *Source) ColumnEvents(ctx context.Context, branch uint32, from, to pg.LSN, db pg.Oid) (map[pg.Oid][]ColumnEvent, error) {
	relations := [2]map[pg.Oid]map[int16]pgcatalog.Attribute{{}, {}}
	for i, lsn := range []pg.LSN{earlier: from, later: to} {
		var a pgcatalog.Attribute
		var oid pg.Oid
		var number int16
		scanner := tabledef.Open(ctx, datadir.CatalogSource(s.Pages.Past(branch)), lsn, db)
		scanner.Each(ctx, pgAttribute, tabledef.Fields{"attrelid": tabledef.Int(&oid), "attnum": tabledef.Int(&number),
			"attname": tabledef.Name(&a.Name), "atttypid": tabledef.Int(&a.Type), "atttypmod": tabledef.Int(&a.Modifier)}, func() {
			if relations[i][oid] == nil {
				relations[i][oid] = map[int16]pgcatalog.Attribute{}
			}
			relations[i][oid][number] = a
		})
		if scanner.Err != nil {
			return nil, scanner.Err
		}
	}
	events := map[pg.Oid][]ColumnEvent{}
	// A dropped relation has no later columns, and so yields no events.
	for oid, before := range relations[earlier] {
		if changed := CompareColumns(before, relations[later][oid]); changed != nil {
			events[oid] = changed
		}
	}
	return events, nil
}

// CompareColumns compares two versions of a relation's columns, by attnum.
func CompareColumns(before, after map[int16]pgcatalog.Attribute) (events []ColumnEvent) {
	for _, number := range slices.Sorted(maps.Keys(after)) {
		old, now := before[number], after[number]
		existed, exists := old.Type != 0, now.Type != 0
		if existed && exists && old.Name != now.Name {
			events = append(events, ColumnEvent{Name: now.Name, Kind: ColumnRenamed, OldName: old.Name})
		}
		switch {
		case old.Type == now.Type && (!existed || old.Modifier == now.Modifier):
		case !existed:
			events = append(events, ColumnEvent{Name: now.Name, Kind: ColumnAdded})
		case !exists:
			events = append(events, ColumnEvent{Name: old.Name, Kind: ColumnDropped})
		default:
			events = append(events, ColumnEvent{Name: now.Name, Kind: ColumnRetyped})
		}
	}
	return events
}
