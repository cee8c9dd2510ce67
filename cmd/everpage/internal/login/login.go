// Package login connects to a user's database, and asks for a password as psql does.
package login

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/term"

	"everpage/wal/disk"
	"everpage/wal/stream"
)

const codeInvalidPassword = "28P01"

// Connect opens a connection. If the server requires a password and config has none, it reads one from in, provided that
// is a terminal.
// It leaves a password that was typed in config, for further connections.
func Connect(ctx context.Context, config *pgconn.Config, in *os.File, prompt io.Writer) (*pgconn.PgConn, error) {
	conn, err := stream.ConnectConfig(ctx, config)
	if config.Password != "" || !passwordRefused(err) {
		return conn, err
	}
	if !term.IsTerminal(int(in.Fd())) {
		return nil, fmt.Errorf("no password supplied for user %q: %s (%w)", config.User, advice(), err)
	}
	fmt.Fprintf(prompt, "Password for user %s: ", config.User)
	config.Password, err = readPassword(ctx, int(in.Fd()))
	fmt.Fprintln(prompt)
	if err != nil {
		return nil, fmt.Errorf("could not read the password: %w", err)
	}
	return stream.ConnectConfig(ctx, config)
}

// passwordRefused looks at the last of the driver's attempts, which go to each host with and without TLS.
func passwordRefused(err error) bool {
	var attempts interface{ Unwrap() []error }
	if errors.As(err, &attempts) {
		all := attempts.Unwrap()
		err = all[len(all)-1]
	}
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && e.Code == codeInvalidPassword
}

func advice() string {
	file := cmp.Or(os.Getenv("PGPASSFILE"), filepath.Join(os.Getenv("HOME"), ".pgpass"))
	if b, _ := disk.ReadInput(file); disk.IsUTF16(b) || bytes.HasPrefix(b, []byte("\ufeff")) {
		return "the password file " + file + " begins with a byte order mark; save it as UTF-8 without one"
	}
	return "specify it in the connection string, in PGPASSWORD or in the password file " + file
}

// readPassword reads a line without echo. It restores the terminal even if it is interrupted.
func readPassword(ctx context.Context, fd int) (string, error) {
	state, err := term.GetState(fd)
	if err != nil {
		return "", err
	}
	var password []byte
	done := make(chan error, 1)
	go func() {
		var err error
		password, err = term.ReadPassword(fd)
		done <- err
	}()
	select {
	case err := <-done:
		return string(password), err
	case <-ctx.Done():
		return "", errors.Join(context.Cause(ctx), term.Restore(fd, state))
	}
}
