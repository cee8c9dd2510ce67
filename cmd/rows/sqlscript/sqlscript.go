package sqlscript

import (
	"context"
	"errors"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
)

// This file begins the destination's transaction, quotes PL/pgSQL blocks, and presents the errors of a server.

// Do makes a DO statement.
func Do(body string) string { return "DO " + DollarQuoted(body) }

// Raise returns a PL/pgSQL statement that fails.
func Raise(message, hint string) string {
	return "RAISE USING MESSAGE = " + session.Literal(message) + ", HINT = " + session.Literal(hint) + ";"
}

// DollarQuoted quotes body on lines of its own, with a dollar quote that it does not contain.
func DollarQuoted(body string) string {
	tag := "$do$"
	for strings.Contains(body, tag) {
		tag = tag[:len(tag)-1] + "_$"
	}
	return tag + "\n" + body + "\n" + tag
}

// Begin starts the destination's transaction, with settings that read the source's values back exactly. The role stays the one
// that the user's connection has.
//
// With row_security off, a policy causes an error instead of hiding rows. Timeouts are lifted, but a wait for a lock is
// limited to 10 s unless the session has its own limit. transaction_timeout exists only from PostgreSQL 17 on.
func Begin(encoding string, database Settings) string {
	settings := map[string]string{"client_encoding": encoding, "row_security": "off", "statement_timeout": "0", "idle_in_transaction_session_timeout": "0"}
	sql := "BEGIN ISOLATION LEVEL READ COMMITTED;\n" + setLocal(settings) + database.save() + UseFixedSettings
	return sql + Do(`BEGIN
    PERFORM set_config(name, '0', true) FROM pg_settings WHERE name = 'transaction_timeout';
    PERFORM set_config(name, '10s', true) FROM pg_settings WHERE name = 'lock_timeout' AND setting = '0';
END`)
}

// State returns the SQLSTATE of a server's error, and "" for other errors.
func State(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	}
	return ""
}

// DisplayError adds a server error's detail to the message, and converts the message to UTF-8.
func DisplayError(ctx context.Context, conn *pgconn.PgConn, err error) error {
	if err == nil {
		return nil
	}
	text := err.Error()
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Detail != "" {
		text += "\nDETAIL: " + e.Detail
	}
	return &displayedError{session.Display(ctx, conn, text), err}
}

type displayedError struct {
	text string
	err  error
}

func (e *displayedError) Error() string { return e.text }
func (e *displayedError) Unwrap() error { return e.err }
