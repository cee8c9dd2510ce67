package rescue

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// This file is the sink for --file: it writes the statements and rows as a script for psql.

// Script writes a psql script that rescues the batch, with COPY or with an INSERT for each row. The script is one
// transaction, and stops at its first error.
func (b *Batch) Script(ctx context.Context, from *pgconn.PgConn, w io.Writer, inserts bool) (*Result, error) {
	s := &script{from: from, w: bufio.NewWriterSize(w, 1<<16), inserts: inserts}
	if b.Definitions != nil {
		s.overriding = "OVERRIDING SYSTEM VALUE "
	}
	result, err := b.run(ctx, from, from.ParameterStatus("server_encoding"), s)
	if err != nil && s.begun {
		// A psql at the other end of a pipe has already run the first part, and with --single-transaction would commit it.
		_ = s.exec(ctx, sqlscript.Do("BEGIN RAISE 'everpage rescue failed: this script is incomplete'; END"))
	}
	if flushed := s.w.Flush(); err == nil {
		err = flushed
	}
	return result, err
}

// script is a sink that writes a file. Its writer keeps the first error, so only the last write of a step is checked.
type script struct {
	from    *pgconn.PgConn
	w       *bufio.Writer
	inserts bool // rows are written as INSERT statements, and not as COPY data
	begun   bool // a statement has been written

	overriding string // the clause of INSERT for tables that may have identity columns
}

func (s *script) exec(_ context.Context, sql string) error {
	if !s.begun {
		s.begun = true
		fmt.Fprintln(s.w, `\set ON_ERROR_STOP on`)
	}
	_, err := fmt.Fprintf(s.w, "%s;\n", sql)
	return err
}

func (s *script) connected() bool { return false }

func (s *script) query(ctx context.Context, sql string) ([][]string, error) {
	return nil, s.exec(ctx, sql)
}

// fill always creates the table, because an append has to look at the destination.
func (s *script) fill(ctx context.Context, j *job) error { return j.create(ctx) }

func (s *script) copy(ctx context.Context, table string, columns []string, query string) (int64, error) {
	if s.inserts {
		return s.insert(ctx, withColumns(table, columns), query)
	}
	fmt.Fprintf(s.w, "COPY %s FROM stdin;\n", withColumns(table, columns))
	tag, err := s.from.CopyTo(ctx, s.w, "COPY ("+query+") TO STDOUT")
	_, end := fmt.Fprintln(s.w, `\.`)
	return tag.RowsAffected(), errors.Join(err, end)
}

// insert writes an INSERT for each row that a query returns on the source.
func (s *script) insert(ctx context.Context, into, query string) (int64, error) {
	rows := s.from.ExecParams(ctx, query, nil, nil, nil, nil)
	for rows.NextRow() {
		var list []string
		for _, v := range rows.Values() {
			if v == nil {
				list = append(list, "NULL")
			} else {
				list = append(list, session.Literal(string(v)))
			}
		}
		values := "DEFAULT VALUES"
		if len(list) > 0 {
			values = s.overriding + "VALUES (" + strings.Join(list, ", ") + ")"
		}
		if err := s.exec(ctx, "INSERT INTO "+into+" "+values); err != nil {
			return 0, errors.Join(err, s.from.Close(ctx))
		}
	}
	tag, err := rows.Close()
	return tag.RowsAffected(), err
}
