package rowchange

import (
	"context"
	"maps"
	"slices"

	"everpage/cmd/internal/rows/tabledef"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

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
	type attribute struct {
		name          string
		typ, modifier pg.Oid // typ is 0 for a dropped column
	}
	relations := [2]map[pg.Oid]map[int16]attribute{{}, {}}
	for i, lsn := range []pg.LSN{from, to} {
		var a attribute
		var oid pg.Oid
		var number int16
		scanner := tabledef.Open(ctx, datadir.CatalogSource(s.Pages.Past(branch)), lsn, db)
		scanner.Each(ctx, pgAttribute, tabledef.Fields{"attrelid": tabledef.Int(&oid), "attnum": tabledef.Int(&number),
			"attname": tabledef.Name(&a.name), "atttypid": tabledef.Int(&a.typ), "atttypmod": tabledef.Int(&a.modifier)}, func() {
			if relations[i][oid] == nil {
				relations[i][oid] = map[int16]attribute{}
			}
			relations[i][oid][number] = a
		})
		if scanner.Err != nil {
			return nil, scanner.Err
		}
	}
	events := map[pg.Oid][]ColumnEvent{}
	for oid, before := range relations[earlier] {
		for _, number := range slices.Sorted(maps.Keys(relations[later][oid])) {
			old, now := before[number], relations[later][oid][number]
			if old.typ != 0 && now.typ != 0 && old.name != now.name {
				events[oid] = append(events[oid], ColumnEvent{Name: now.name, Kind: ColumnRenamed, OldName: old.name})
			}
			switch {
			case old.typ == now.typ && (old.typ == 0 || old.modifier == now.modifier):
			case old.typ == 0:
				events[oid] = append(events[oid], ColumnEvent{Name: now.name, Kind: ColumnAdded})
			case now.typ == 0:
				events[oid] = append(events[oid], ColumnEvent{Name: old.name, Kind: ColumnDropped})
			default:
				events[oid] = append(events[oid], ColumnEvent{Name: now.name, Kind: ColumnRetyped})
			}
		}
	}
	return events, nil
}
