package pgcatalog

import (
	"context"
	"encoding/binary"

	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// Attribute is the name and type of a column.
type Attribute struct {
	Name     string
	Type     pg.Oid // 0 for a dropped column
	Modifier uint32 // atttypmod
}

// Attributes returns the columns of a relation by attnum. It uses an index, so its cost does not grow with the catalog.
func (n *Names) Attributes(ctx context.Context, db, rel pg.Oid) (map[int16]Attribute, error) {
	d, err := n.database(ctx, db)
	if err != nil {
		return nil, err
	}
	const relidAttnumIndex, attname, atttypid = 2659, 4, 68
	attnum, atttypmod := 74, 76
	if d.Major < 16 {
		attnum, atttypmod = 78, 88
	} else if d.Major < 18 {
		atttypmod = 80
	}
	le, columns := binary.LittleEndian, map[int16]Attribute{}
	return columns, d.lookup(ctx, d.mapped(oidPgAttribute), index(d.mapped(relidAttnumIndex), mvcc.OidKey(rel)), atttypmod+4, func(t heapTuple) {
		columns[int16(le.Uint16(t.data[attnum:]))] = Attribute{nameAt(t.data[attname:]), oidAt(t.data[atttypid:]), le.Uint32(t.data[atttypmod:])}
	})
}
