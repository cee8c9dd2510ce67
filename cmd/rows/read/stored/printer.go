package stored

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/tabledef"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file prints, compares and tests values that a clone does not have in any table.

// Printer has a private clone interpret stored values.
//
// For a list of columns it creates a temporary composite type, and a function from bytea to that type whose body is
// byteasend, which returns its argument unchanged. The argument is a tuple in PostgreSQL's in-memory format. The server
// trusts it, and one of another type could crash it: no other server than a private clone may ever get one.
//
// Callers pass each value as its content: detoasted, decompressed and without a length word, or nil for NULL.
type Printer struct {
	mu    sync.Mutex
	Conn  *pgconn.PgConn
	types map[string]rowType // by the types and collations of their columns
}

// rowType is a temporary composite type.
type rowType struct {
	name string // name + "_of" is its function
	// empty is a value in which all columns are NULL, as the server formed it. Its header identifies the type, and in
	// newer minor releases also the version of the type's definition.
	empty heap.Tuple
}

// BatchBytes is about how many bytes of values to send in one statement.
const BatchBytes = 8 << 20

// lengthWord is the size of a varlena's long header.
const lengthWord = 4

const typeBytea, typeByteaArray pg.Oid = 17, 1001

// OpenPrinter connects to a database of a private clone. The caller closes Conn.
func OpenPrinter(ctx context.Context, config *pgconn.Config, database pg.Oid) (*Printer, error) {
	first, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return nil, err
	}
	defer first.Close(ctx)
	// The database may refuse connections, as it does just before it is dropped.
	rows, err := session.Query(ctx, first, "UPDATE pg_database SET datallowconn = true, datconnlimit = -1 WHERE oid = $1 RETURNING datname",
		fmt.Sprint(database))
	if err != nil || len(rows) == 0 {
		return nil, cmp.Or(err, fmt.Errorf("database %d does not exist in the clone", database))
	}
	conn, err := pgconn.ConnectConfig(ctx, session.ForDatabase(config, rows[0][0]))
	if err != nil {
		return nil, err
	}
	// The database's event triggers could refuse the temporary objects.
	if err := session.Exec(ctx, conn, "SET search_path = pg_catalog; SET timezone = UTC; SET jit = off; UPDATE pg_event_trigger SET evtenabled = 'D'"); err != nil {
		conn.Close(ctx)
		return nil, err
	}
	return &Printer{Conn: conn, types: map[string]rowType{}}, nil
}

// rowType returns the temporary type for a list of columns, and creates it on first use. Its fields are c0, c1 and so
// on.
func (p *Printer) rowType(ctx context.Context, columns []tabledef.Attribute) (rowType, error) {
	var list []string
	for i, c := range columns {
		list = append(list, fmt.Sprintf("(%d, %d::oid, %d::oid, %d, %d)", i, c.Type, c.Collation, c.Length, c.Align))
	}
	signature := strings.Join(list, ", ")
	if t, ok := p.types[signature]; ok {
		return t, nil
	}
	// The query builds the list of fields, and counts the types that the clone has with the expected length and
	// alignment. The positions of c, s, i and d in the string are their alignments in bytes: 1, 2, 4 and 8.
	rows, err := session.Query(ctx, p.Conn, `
		SELECT count(*), string_agg(format('c%s %s', n, format_type(typ, -1))
		                            || CASE WHEN coll <> 0 THEN ' COLLATE ' || coll::regcollation ELSE '' END, ', ' ORDER BY n)
		FROM (VALUES `+signature+`) c (n, typ, coll, length, align)
		JOIN pg_type t ON t.oid = typ AND typlen = length AND strpos('cs i   d', typalign::text) = align`)
	if err != nil {
		return rowType{}, err
	}
	if rows[0][0] != strconv.Itoa(len(columns)) {
		return rowType{}, fmt.Errorf("the clone has the types of only %s of the table's %d columns", rows[0][0], len(columns))
	}
	t := rowType{name: fmt.Sprintf("pg_temp.row%d", len(p.types))}
	err = session.Exec(ctx, p.Conn, fmt.Sprintf(`CREATE TYPE %[1]s AS (%[2]s);
		CREATE FUNCTION %[1]s_of(bytea) RETURNS %[1]s LANGUAGE internal STRICT AS 'byteasend';
		CREATE FUNCTION %[1]s_bytes(%[1]s) RETURNS bytea LANGUAGE internal STRICT AS 'byteasend'`, t.name, rows[0][1]))
	if err != nil {
		return t, err
	}
	if t.empty, err = emptyRow(ctx, p.Conn, t.name+"_bytes", t.name); err != nil {
		return t, err
	}
	if len(t.empty) < heap.HeaderSize+(len(columns)+7)/8 || int(t.empty.Hoff()) != len(t.empty) ||
		t.empty.ColumnCount() != len(columns) || t.empty.Infomask()&heap.HasNull == 0 {
		return t, fmt.Errorf("this release of PostgreSQL has an unknown format of rows: %x", t.empty[lengthWord:])
	}
	p.types[signature] = t
	return t, nil
}

// emptyRow returns rowType.empty. The fields of a null row have their types already, so no domain's constraint is checked.
func emptyRow(ctx context.Context, conn *pgconn.PgConn, toBytes, typ string) (heap.Tuple, error) {
	result := conn.ExecParams(ctx, fmt.Sprintf("SELECT %s(ROW((NULL::%s).*)::%[2]s)", toBytes, typ), nil, nil, nil, []int16{1}).Read()
	if result.Err != nil {
		return nil, result.Err
	}
	return append(make(heap.Tuple, lengthWord), result.Rows[0][0]...), nil
}

// query runs a statement that returns a row for each of rows. In it, %[1]s is their type and $1 their tuples. If key is
// not nil, it is $2, of the first column's type.
func (p *Printer) query(ctx context.Context, columns []tabledef.Attribute, rows [][][]byte, sql string, key []byte) ([][][]byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	t, err := p.rowType(ctx, columns)
	if err != nil {
		return nil, err
	}
	array := arrayHeader(typeBytea, len(rows))
	for _, row := range rows {
		datum := t.form(columns, row)
		array = append(binary.BigEndian.AppendUint32(array, uint32(len(datum))), datum...)
	}
	values, types, formats := [][]byte{array}, []uint32{typeByteaArray}, []int16{1}
	if key != nil {
		values, types, formats = append(values, key), append(types, columns[0].Type), append(formats, 0)
	}
	result := p.Conn.ExecParams(ctx, fmt.Sprintf(sql, t.name), values, types, formats, nil).Read()
	if result.Err == nil && len(result.Rows) != len(rows) {
		return nil, fmt.Errorf("the clone returned %d rows for %d tuples", len(result.Rows), len(rows))
	}
	return result.Rows, result.Err
}

// arrayHeader begins an array in the binary format.
func arrayHeader(element pg.Oid, length int) (array []byte) {
	for _, word := range []uint32{1, 0, element, uint32(length), 1} { // dimensions, flags, type, length, lower bound
		array = binary.BigEndian.AppendUint32(array, word)
	}
	return array
}

// Print returns the text of rows.
//
// OFFSET 0 keeps the planner from flattening the subquery. A result is nil exactly where the input is NULL.
func (p *Printer) Print(ctx context.Context, columns []tabledef.Attribute, rows [][][]byte) ([][][]byte, error) {
	texts, err := p.query(ctx, columns, rows, "SELECT (r).* FROM (SELECT %[1]s_of(unnest($1)) AS r OFFSET 0) s", nil)
	for i, text := range texts {
		for j := range text {
			if rows[i][j] == nil {
				text[j] = nil
			} else if text[j] == nil {
				text[j] = []byte{}
			}
		}
	}
	return texts, err
}

// Compare returns -1, 0 or 1 for each value, as it sorts before, with or after the value that has a text.
func (p *Printer) Compare(ctx context.Context, c tabledef.Attribute, values [][]byte, text string) ([]int, error) {
	rows := make([][][]byte, len(values))
	for i := range values {
		rows[i] = values[i : i+1]
	}
	answers, err := p.query(ctx, []tabledef.Attribute{c}, rows, "SELECT btrecordcmp(%[1]s_of(unnest($1)), ROW($2)::%[1]s)", append([]byte{}, text...))
	orders := make([]int, len(answers))
	for i := 0; i < len(answers) && err == nil; i++ {
		orders[i], err = strconv.Atoi(string(answers[i][0]))
		orders[i] = cmp.Compare(orders[i], 0)
	}
	return orders, err
}

// Satisfies evaluates a user's condition, which is in UTF-8, for rows of a table. It uses the database's search path.
func (p *Printer) Satisfies(ctx context.Context, table string, columns []tabledef.Attribute, rows [][][]byte, condition string) ([]bool, error) {
	condition, err := session.Encode(ctx, p.Conn, condition)
	if err != nil {
		return nil, err
	}
	// Create the type now, because the read-only transaction cannot.
	if _, err := p.rowType(ctx, columns); err != nil {
		return nil, err
	}
	if err := session.Exec(ctx, p.Conn, "BEGIN READ ONLY; SET LOCAL search_path TO DEFAULT"); err != nil {
		return nil, err
	}
	var list []string
	for i, c := range columns {
		list = append(list, fmt.Sprintf("(r).c%d AS %s", i, pgx.Identifier{c.Name}.Sanitize()))
	}
	// query uses the statement as a format string. The newline below ends any SQL comment in the condition.
	escape := strings.NewReplacer("%", "%%").Replace
	answers, err := p.query(ctx, columns, rows, escape("SELECT ("+condition+"\n) IS TRUE FROM (SELECT "+strings.Join(list, ", "))+
		" FROM (SELECT %[1]s_of(pg_catalog.unnest($1)) AS r OFFSET 0) s) "+escape(pgx.Identifier{table}.Sanitize()), nil)
	satisfied := make([]bool, len(answers))
	for i, a := range answers {
		satisfied[i] = string(a[0]) == "t"
	}
	return satisfied, cmp.Or(err, session.Exec(ctx, p.Conn, "ROLLBACK"))
}

// form returns a composite datum without its length word (heap_form_tuple). The values are as Content returns them.
func (r rowType) form(columns []tabledef.Attribute, values [][]byte) []byte {
	const hasVarWidth = 0x0002
	t := slices.Clone(r.empty)
	t.SetInfomask(t.Infomask() | hasVarWidth)
	for i, v := range values {
		if v == nil {
			continue
		}
		// Mark the column as not NULL, pad to its alignment, and give a varlena its four-byte header.
		t[heap.HeaderSize+i/8] |= 1 << (i % 8)
		t = append(t, make([]byte, -len(t)&(columns[i].Align-1))...)
		if columns[i].Length == heap.Variable {
			t = binary.LittleEndian.AppendUint32(t, uint32(lengthWord+len(v))<<2)
		}
		t = append(t, v...)
	}
	return t[lengthWord:]
}
