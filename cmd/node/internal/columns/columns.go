// Package columns reads the tables and columns of a database from its catalogs, and finds those that were added between
// two states.
package columns

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// Set is the columns of a database's own tables. It leaves out inherited columns, and with them partitions, because a
// statement on the parent covers those.
type Set map[name]column

// name is printable, and quoted where necessary. Its table is qualified with the schema.
type name struct{ table, column string }

func (n name) String() string { return n.table + "." + n.column }

// identity stays the same when a column or its table is renamed.
type identity struct {
	table  pg.Oid
	number int16
}

type column struct {
	identity
	dataType pg.Oid
}

// Read returns the columns of a database at an LSN, as a server that starts there sees them.
func Read(ctx context.Context, src pgcatalog.Source, at pg.LSN, database string) (Set, error) {
	names, err := pgcatalog.OpenNames(ctx, src, at)
	if err != nil {
		return nil, err
	}
	for db, name := range names.Databases() {
		if name != database {
			continue
		}
		relations, err := names.Relations(ctx, db)
		if err != nil {
			return nil, err
		}
		reader, err := pgcatalog.OpenReader(ctx, src, at, db)
		if err != nil {
			return nil, err
		}
		return scan(ctx, reader, relations)
	}
	return nil, fmt.Errorf("database %q does not exist at %s", database, at)
}

func scan(ctx context.Context, reader *pgcatalog.Reader, relations map[pg.Oid]*pgcatalog.Relation) (Set, error) {
	const pgAttribute = 1249
	le, set := binary.LittleEndian, Set{}
	fields := []string{"attrelid", "attnum", "atttypid", "attname", "attinhcount"}
	err := reader.Scan(ctx, pgAttribute, fields, func(row [][]byte) error {
		c := column{identity{table: le.Uint32(row[0]), number: int16(le.Uint16(row[1]))}, le.Uint32(row[2])}
		table := relations[c.table]
		dropped := c.dataType == 0
		if !isOwnTable(table) || c.number < 0 || dropped {
			return nil
		}
		inherited := slices.ContainsFunc(row[4], func(b byte) bool { return b != 0 }) // its width depends on the major version
		if inherited && hasParent(table) {
			return nil
		}
		columnName, _, _ := strings.Cut(string(row[3]), "\x00")
		set[name{printable(table.Schema) + "." + printable(table.Name), printable(columnName)}] = c
		return nil
	})
	return set, err
}

// isOwnTable reports whether a relation is a user's table that is not temporary. Partitioned and foreign tables count,
// since others inherit their columns. Materialized views do not, since they are computed again from the masked tables.
func isOwnTable(r *pgcatalog.Relation) bool {
	return r != nil && r.Oid >= pg.FirstNormalOid && r.Persistence != 't' && slices.Contains([]byte("rpf"), r.Kind)
}

// hasParent reports whether statements on another table cover a table. Those on a partitioned table skip a partition that
// is being detached, although its columns are still marked as inherited.
func hasParent(r *pgcatalog.Relation) bool { return r.Parent != 0 || len(r.Inherits) > 0 }

// printable quotes an identifier, and escapes what would disturb a terminal. Different identifiers stay different.
func printable(identifier string) string {
	var b strings.Builder
	for _, r := range pg.Text(pgcatalog.RelName{Relation: identifier}.String()) {
		if unicode.IsControl(r) {
			fmt.Fprintf(&b, `\x%02x`, r)
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}
