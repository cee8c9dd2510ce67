package plan

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file reads columns and names from the system catalogs of the past. Rows travel as text, so package apply
// compares these with the destination's to see whether a text, such as an enum label, still means the same.

// NameCatalog is a system catalog whose names appear in values.
type NameCatalog struct {
	OID      pg.Oid
	Relation string // the catalog, or a view of it that every role can read
	Name     string // the column that has the names
	Parent   string // the column within whose value names are unique; "oid" if there is none
}

// FormerName is a row of a NameCatalog.
type FormerName struct{ OID, Parent, Name string }

// FormerColumn is a row of pg_attribute.
type FormerColumn struct {
	Number   int
	Type     string // an OID
	Modifier int32
	Name     string
}

type databaseAt struct {
	database pg.Oid
	lsn      pg.LSN
}

// Past has the system catalogs of a database at one position, as far as they have been needed.
type Past struct {
	scan    func(catalog pg.Oid, columns []string, fn func([][]byte) error) error
	names   map[NameCatalog][]FormerName
	Columns map[string][]FormerColumn // by the OID of their relation, in order
}

// oidText and nameText decode values of the types oid and name as a tuple stores them.
func oidText(stored []byte) string { return formatOID(binary.LittleEndian.Uint32(stored)) }

func nameText(stored []byte) string {
	name, _, _ := bytes.Cut(stored, []byte{0})
	return string(name)
}

// Pasts reads the system catalogs at past positions, each at most once. As a cache, it is no part of a plan.
type Pasts struct {
	outline *Outline
	known   map[databaseAt]*Past
}

// NewPasts returns an empty cache for the lineage of an outline.
func NewPasts(o *Outline) *Pasts { return &Pasts{outline: o, known: map[databaseAt]*Past{}} }

// At returns the catalogs of a database at a position. It reads pg_attribute at once, and the others on demand, under
// the same ctx.
func (c *Pasts) At(ctx context.Context, lsn pg.LSN, database pg.Oid) (*Past, error) {
	if p := c.known[databaseAt{database, lsn}]; p != nil {
		return p, nil
	}
	reader, err := pgcatalog.OpenReader(ctx, c.outline.Catalogs(), lsn, c.outline.databaseAt(database, lsn))
	if err != nil {
		return nil, err
	}
	p := &Past{names: map[NameCatalog][]FormerName{}, Columns: map[string][]FormerColumn{}}
	p.scan = func(catalog pg.Oid, columns []string, fn func([][]byte) error) error {
		return reader.Scan(ctx, catalog, columns, fn)
	}
	const pgAttribute = 1249
	err = p.scan(pgAttribute, []string{"attrelid", "attnum", "atttypid", "atttypmod", "attisdropped", "attname"}, func(v [][]byte) error {
		relation := oidText(v[0])
		column := FormerColumn{
			Number:   int(int16(binary.LittleEndian.Uint16(v[1]))),
			Type:     oidText(v[2]),
			Modifier: int32(binary.LittleEndian.Uint32(v[3])),
			Name:     nameText(v[5]),
		}
		dropped := v[4][0] != 0
		if column.Number > 0 && !dropped {
			p.Columns[relation] = append(p.Columns[relation], column)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("could not read pg_attribute at %s: %w", lsn, err)
	}
	for _, columns := range p.Columns {
		slices.SortFunc(columns, func(a, b FormerColumn) int { return a.Number - b.Number })
	}
	c.known[databaseAt{database, lsn}] = p
	return p, nil
}

// NamesIn returns all rows of a catalog.
func (p *Past) NamesIn(c NameCatalog) ([]FormerName, error) {
	if p.names[c] != nil {
		return p.names[c], nil
	}
	var list []FormerName
	err := p.scan(c.OID, []string{"oid", c.Parent, c.Name}, func(v [][]byte) error {
		list = append(list, FormerName{oidText(v[0]), oidText(v[1]), nameText(v[2])})
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("could not read the names of %s: %w", c.Relation, err)
	}
	p.names[c] = list
	return list, nil
}

func formatOID(oid pg.Oid) string { return strconv.FormatUint(uint64(oid), 10) }
