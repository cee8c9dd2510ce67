package masking

import (
	"context"
	"fmt"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/cmd/internal/session"
)

var errOpenTransaction = fmt.Errorf("%w: it has left a transaction open or prepared", ErrRefused)

// RunScript sends a script as one query.
func RunScript(ctx context.Context, config *pgconn.Config, script string) error {
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	conn.Frontend().Send(&pgproto3.Query{String: script})
	var failure error
	for ready := false; !ready; {
		if err := conn.Frontend().Flush(); err != nil {
			return err
		}
		m, err := conn.ReceiveMessage(ctx)
		if err != nil {
			return err
		}
		switch m := m.(type) {
		case *pgproto3.CopyInResponse:
			conn.Frontend().Send(&pgproto3.CopyFail{Message: "a script cannot contain data"})
		case *pgproto3.ErrorResponse:
			failure = explain(script, pgconn.ErrorResponseToPgError(m))
		case *pgproto3.ReadyForQuery:
			ready = true
		}
	}
	if failure != nil {
		return fmt.Errorf("the --init script failed: %w", failure)
	}
	if conn.TxStatus() != 'I' {
		return errOpenTransaction
	}
	if prepared, err := session.Query(ctx, conn, "SELECT FROM pg_catalog.pg_prepared_xacts"); err != nil {
		return err
	} else if len(prepared) > 0 {
		return errOpenTransaction
	}
	return nil
}

// copyFromStdin matches the line after which pg_dump writes the rows of a table.
var copyFromStdin = regexp.MustCompile(`(?im)^\s*COPY\s.*\sFROM\s+stdin\b`)

// explain adds the line to an error of a script, and a remedy if the script was written for psql.
func explain(script string, e *pgconn.PgError) error {
	if e.Position <= 0 {
		return e
	}
	const syntaxError = "42601"
	const remedy = `use INSERT, or load the rows afterwards with "everpage branch exec NAME -- psql -f FILE"`
	text := []rune(script)
	at := min(int(e.Position)-1, len(text))
	before := string(text[:at])
	err := fmt.Errorf("line %d: %w", 1+strings.Count(before, "\n"), e)
	switch {
	case e.Code == syntaxError && copyFromStdin.MatchString(before):
		return fmt.Errorf("%w; the script cannot contain the rows of COPY FROM stdin, which only psql sends: %s", err, remedy)
	case at < len(text) && text[at] == '\\':
		return fmt.Errorf("%w; the script must be plain SQL, without psql's backslash commands", err)
	}
	return err
}
