package rescue

import (
	"context"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
)

// This file deals with character encodings. Rows and names pass through this process as bytes, so the source and the
// destination must use the same client encoding.

// transferEncoding chooses the client encoding of both sessions of a copy between databases.
func transferEncoding(from, to *pgconn.PgConn) string {
	source, target := from.ParameterStatus("server_encoding"), to.ParameterStatus("server_encoding")
	if source == target || source == "SQL_ASCII" || target == "SQL_ASCII" {
		return source
	}
	return "UTF8" // most pairs of other encodings have no direct conversion
}

// shorten returns the longest prefix of name that has whole characters and at most limit bytes.
func (s *source) shorten(ctx context.Context, name string, limit int) (string, error) {
	rows, err := session.Query(ctx, s.conn, `SELECT left($1, n) FROM generate_series(1, $2::int) n
		WHERE length(convert_to(left($1, n), pg_client_encoding())) <= $2::int ORDER BY n DESC LIMIT 1`, name, strconv.Itoa(limit))
	if err != nil {
		return "", err
	}
	return rows[0][0], nil
}
