package session

import (
	"context"
	"encoding/hex"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"
)

// Sessions exchange names and values in the database's own encoding, as pg_dump does: not every byte that a database
// stores has an equivalent in UTF-8. Only what the user types and reads is converted, and the server does that.

// Encode converts text that the user typed from UTF-8 to the session's encoding.
func Encode(ctx context.Context, conn *pgconn.PgConn, text string) (string, error) {
	if !utf8.ValidString(text) || utf8.RuneCountInString(text) == len(text) { // typed in the database's encoding, or ASCII
		return text, nil
	}
	rows, err := Query(ctx, conn, "SELECT pg_catalog.convert_from($1::pg_catalog.bytea, 'UTF8')", `\x`+hex.EncodeToString([]byte(text)))
	if err != nil {
		return "", fmt.Errorf("%q cannot be written in the database's encoding: %w", text, err)
	}
	return rows[0][0], nil
}

// Display converts text of the session to UTF-8. Where that is not possible, invalid bytes are written as \xNN.
// It may roll back the session's transaction.
func Display(ctx context.Context, conn *pgconn.PgConn, text string) string {
	if utf8.ValidString(text) {
		return text
	}
	if conn.TxStatus() != 'I' {
		_ = Exec(ctx, conn, "ROLLBACK") // if this fails, so does the query
	}
	if rows, err := Query(ctx, conn, "SELECT pg_catalog.encode(pg_catalog.convert_to($1, 'UTF8'), 'hex')", text); err == nil {
		if b, err := hex.DecodeString(rows[0][0]); err == nil {
			return string(b)
		}
	}
	var b strings.Builder
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		if r == utf8.RuneError && size == 1 {
			fmt.Fprintf(&b, `\x%02x`, text[0])
		} else {
			b.WriteString(text[:size])
		}
		text = text[size:]
	}
	return b.String()
}
