package masking

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// NothingChanged is the note about a script that has changed no table.
const NothingChanged = "the script changed no table, so it has masked nothing"

// maxChangedBytes bounds the names in the note about the changed tables.
const maxChangedBytes = 3500

// tableNames returns the name of each table of the user by its OID. A partition has the name of its root.
func (r *run) tableNames(ctx context.Context) (map[string]string, error) {
	rows, err := session.Query(ctx, r.conn, `SELECT oid, coalesce(pg_partition_root(oid), oid::regclass)
		FROM pg_class WHERE relkind = 'r' AND relpersistence <> 't' AND oid >= 16384`)
	if err != nil {
		return nil, err
	}
	names := map[string]string{}
	for _, row := range rows {
		names[row[0]] = row[1]
	}
	return names, nil
}

func (r *run) recordNames(ctx context.Context) (err error) {
	r.namesBefore, err = r.tableNames(ctx)
	return err
}

// noteChanged adds a note with the tables that the script has written, created or dropped.
func (r *run) noteChanged(ctx context.Context) error {
	namesAfter, err := r.tableNames(ctx)
	if err != nil {
		return err
	}
	changed := map[string]bool{}
	for oid, name := range namesAfter {
		if r.changed[oid] {
			changed[name] = true
		}
	}
	for oid, name := range r.namesBefore {
		if namesAfter[oid] == "" {
			changed[name] = true
		}
	}
	r.notes = append(r.notes, changedNote(slices.Sorted(maps.Keys(changed))))
	return nil
}

func changedNote(tables []string) string {
	if len(tables) == 0 {
		return NothingChanged
	}
	var listed []string
	size := 0
	for _, table := range tables {
		name := pg.Text(table)
		size += len(name) + len(", ")
		if size > maxChangedBytes {
			listed = append(listed, fmt.Sprintf("and %d more", len(tables)-len(listed)))
			break
		}
		listed = append(listed, name)
	}
	return "the script changed these tables: " + strings.Join(listed, ", ")
}
