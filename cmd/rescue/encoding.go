package rescue

import (
	"context"
	"errors"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
)

// transferEncoding chooses the client encoding of both sessions of a copy between databases.
func transferEncoding(from, to *pgconn.PgConn) string {
	source, target := from.ParameterStatus("server_encoding"), to.ParameterStatus("server_encoding")
	if source == target || source == "SQL_ASCII" || target == "SQL_ASCII" {
		return source
	}
	return "UTF8" // most pairs of other encodings have no direct conversion
}

// displayError adds a server error's detail to the message, and converts the message to UTF-8.
func (s *source) displayError(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	text := err.Error()
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Detail != "" {
		text += "\nDETAIL: " + e.Detail
	}
	return &displayedError{session.Display(ctx, s.conn, text), err}
}

type displayedError struct {
	text string
	err  error
}

func (e *displayedError) Error() string { return e.text }
func (e *displayedError) Unwrap() error { return e.err }

// shorten returns the longest prefix of name that has whole characters and at most limit bytes.
func (s *source) shorten(ctx context.Context, name string, limit int) (string, error) {
	rows, err := session.Query(ctx, s.conn, `SELECT left($1, n) FROM generate_series(1, $2::int) n
		WHERE length(convert_to(left($1, n), pg_client_encoding())) <= $2::int ORDER BY n DESC LIMIT 1`, name, strconv.Itoa(limit))
	if err != nil {
		return "", err
	}
	return rows[0][0], nil
}
