package stored

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"strconv"

	"github.com/jackc/pgx/v5/pgtype"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/spoolfile"
	"everpage/wal/heap"
)

// This file spares a clone from reading pages that the caller has just read: the tuples wait in a temporary file, and are
// sent to it as values.

// Spool keeps tuples that are visible in a private clone, so that the clone can print them without reading their pages.
// It is a cache: once it is full or its temporary file has failed, it drops further tuples.
type Spool struct {
	file     *os.File
	out      *bufio.Writer
	size     int64
	err      error
	prepared bool // the clone's session has run createCasts
}

const maxSpoolBytes = 512 << 20

// Segment is the tuples of one table in a Spool. It is filled completely before it is read or the next one is filled.
type Segment struct {
	start  int64
	tuples int // not yet read
	in     *bufio.Reader
	row    rowType
}

// Add appends a tuple to a segment.
func (s *Spool) Add(g *Segment, tid heap.TID, t heap.Tuple) {
	if s.out == nil {
		s.file, s.err = spoolfile.Create()
		s.out = bufio.NewWriterSize(s.file, 256<<10)
	}
	if s.err != nil || s.size >= maxSpoolBytes {
		return
	}
	if g.tuples++; g.tuples == 1 {
		g.start = s.size
	}
	record := spoolfile.AppendRecord(s.out.AvailableBuffer(), [][]byte{appendTID(nil, tid), strconv.AppendUint(nil, uint64(t.Xmin()), 10), t})
	_, s.err = s.out.Write(record)
	s.size += int64(len(record))
}

// Close removes the temporary file.
func (s *Spool) Close() {
	if s.file != nil {
		s.file.Close()
	}
}

// createCasts prepares a session for selectSpooled. See Printer for how the functions work, and for their danger.
// byteasend returns its argument unchanged, so these functions reinterpret bytes without any check. Event triggers are
// disabled because they could refuse them.
const createCasts = `UPDATE pg_event_trigger SET evtenabled = 'D';
	CREATE FUNCTION pg_temp.row_of(bytea, anyelement) RETURNS anyelement LANGUAGE internal AS 'byteasend';
	CREATE FUNCTION pg_temp.bytes_of(anyelement) RETURNS bytea LANGUAGE internal STRICT AS 'byteasend'`

// selectSpooled reads tuples as values of their table's row type. The server supplies TOAST values and missing columns.
const selectSpooled = `SELECT tid, xmin%s
	FROM (SELECT unnest($1) AS tid, unnest($2) AS xmin, pg_temp.row_of(unnest($3), NULL::%s) AS t OFFSET 0) s`

// datum turns a heap tuple, in place, into a value of its table's row type, without the length word. The two have the
// same layout, except that a value has its type where a tuple has its visibility information. So the header comes from
// r.empty, and only the tuple's number of columns and the flags that describe its data are kept.
//
// r.empty is a row of NULLs that the server itself formed for the type.
func (r rowType) datum(t heap.Tuple) []byte {
	const infomask2Offset, layoutFlags = 18, 0x000f // HEAP_HASNULL through HEAP_HASOID_OLD
	copy(t, r.empty[:infomask2Offset])
	t.SetInfomask2(r.empty.Infomask2() - uint16(r.empty.ColumnCount()) + uint16(t.ColumnCount()))
	t.SetInfomask(r.empty.Infomask()&^layoutFlags | t.Infomask()&layoutFlags)
	return t[lengthWord:]
}

// Fetch is Query.Fetch for the next tuples of a segment. If the spool lacks any, the clone reads them from its table.
//
// tids must be the segment's next ones, in the order in which they were added.
func (s *Spool) Fetch(ctx context.Context, g *Segment, q Query, tids []heap.TID) (_ *Rows, err error) {
	if g.tuples -= len(tids); g.tuples < 0 || s.out.Flush() != nil {
		return q.Fetch(ctx, tids), nil
	}
	if !s.prepared {
		if err := session.Exec(ctx, q.Conn, createCasts); err != nil {
			return nil, err
		}
		s.prepared = true
	}
	if g.in == nil {
		if g.row.empty, err = emptyRow(ctx, q.Conn, "pg_temp.bytes_of", q.Table); err != nil {
			return nil, err
		}
		g.in = bufio.NewReader(io.NewSectionReader(s.file, g.start, s.size))
	}
	var fields [][]byte
	arrays := [][]byte{arrayHeader(pgtype.TextOID, len(tids)), arrayHeader(pgtype.TextOID, len(tids)), arrayHeader(typeBytea, len(tids))}
	for range tids {
		if fields, err = spoolfile.ReadRecord(g.in, fields[:0]); err != nil {
			return nil, err
		}
		fields[2] = g.row.datum(fields[2])
		for i, f := range fields {
			arrays[i] = append(binary.BigEndian.AppendUint32(arrays[i], uint32(len(f))), f...)
		}
	}
	sql, types := fmt.Sprintf(selectSpooled, q.list("(t)"), q.Table), []uint32{pgtype.TextArrayOID, pgtype.TextArrayOID, typeByteaArray}
	return &Rows{result: q.Conn.ExecParams(ctx, sql, arrays, types, []int16{pgtype.BinaryFormatCode}, nil), table: q.Table}, nil
}
