package apply

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// This file wraps the connection to the destination.

// database is a session on the destination. As a sink, it runs the program's statements at once, whereas a script saves
// them.
type database struct {
	ctx  context.Context
	conn *pgconn.PgConn
}

func (d database) exec(sql string) error { return session.Exec(d.ctx, d.conn, sql) }

func (d database) copy(sql string, data io.Reader) error {
	_, err := d.conn.CopyFrom(d.ctx, data, sql)
	return err
}

// holds evaluates a condition.
func (d database) holds(condition string) (bool, error) {
	rows, err := session.Query(d.ctx, d.conn, "SELECT "+condition)
	return err == nil && rows[0][0] == "t", err
}

// fetch reads the rows of a query in portions, through a cursor. While fn runs the session is idle, so that a timeout
// can release its locks. None would end a session that is sending rows to a stalled client.
func (d database) fetch(query string, fn func(rows [][][]byte) error) error {
	if err := d.exec("DECLARE everpage_rows NO SCROLL CURSOR FOR " + query); err != nil {
		return err
	}
	for {
		results, err := d.conn.Exec(d.ctx, "FETCH 500 FROM everpage_rows").ReadAll()
		if err != nil {
			return err
		}
		if len(results[0].Rows) == 0 {
			return d.exec("CLOSE everpage_rows")
		}
		if err := fn(results[0].Rows); err != nil {
			return err
		}
	}
}

// commit ends the transaction, and returns its ID.
func (d database) commit() (pg.TransactionID, error) {
	xid, err := session.Query(d.ctx, d.conn, "SELECT pg_catalog.pg_current_xact_id()::pg_catalog.xid")
	if err != nil {
		return 0, fmt.Errorf("nothing was written: %w", explain(d.ctx, d.conn, err))
	}
	if err := d.exec("COMMIT"); err != nil {
		// Not wrapped: an interruption at this point must not read as if nothing had happened.
		return 0, fmt.Errorf("COMMIT failed (%v), and the undo may or may not have taken effect; if it has, this shows it: everpage changes --xid %s",
			explain(d.ctx, d.conn, err), xid[0][0])
	}
	return pg.TransactionID(parseUint([]byte(xid[0][0]))), nil
}

// count counts the rows of a table for which each condition holds.
func (d database) count(table string, conditions ...string) ([]int64, error) {
	rows, err := session.Query(d.ctx, d.conn,
		"SELECT pg_catalog.count(*) FILTER (WHERE "+strings.Join(conditions, "), pg_catalog.count(*) FILTER (WHERE ")+") FROM "+table)
	counts := make([]int64, len(conditions))
	for i := 0; i < len(counts) && err == nil; i++ {
		counts[i], err = strconv.ParseInt(rows[0][i], 10, 64)
	}
	return counts, err
}

// parseUint parses a number that the server has printed.
func parseUint(text []byte) uint64 {
	n, _ := strconv.ParseUint(string(text), 10, 64)
	return n
}
