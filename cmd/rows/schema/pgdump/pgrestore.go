package pgdump

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/cmd/internal/session"
)

// CopyDatabase pipes pg_dump into pg_restore, which takes over a session in an empty database and commits its transaction.
// pg_restore thus needs no credentials, and cannot outlive this process.
//
// The relay answers pg_restore's login itself, so the user and database on its command line are placeholders. The caller
// cannot use the session afterwards.
func (d *Dumper) CopyDatabase(ctx context.Context, to *pgconn.PgConn, encoding string) error {
	// pg_dump leaves these settings to the session.
	if err := session.Exec(ctx, to, "SET lc_monetary = 'C'; SET array_nulls = on; SET transform_null_equals = off"); err != nil {
		return err
	}
	if err := to.SyncConn(ctx); err != nil {
		return err
	}
	server, err := to.Hijack()
	if err != nil {
		return err
	}
	defer server.Conn.Close()
	defer context.AfterFunc(ctx, func() { server.Conn.Close() })()
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	dumped := make(chan error)
	go func() {
		err := d.dump(ctx, w, "--compress=0", "--encoding="+encoding)
		w.Close()
		dumped <- err
	}()
	restore := relayedClient{
		program: filepath.Join(filepath.Dir(d.program), "pg_restore"), stdin: r,
		args:    []string{"--single-transaction", "--username=everpage", "--dbname=everpage"},
		connect: func(client net.Conn) (net.Conn, error) { return server.Conn, greet(client, server) },
	}
	err = restore.run(ctx)
	r.Close()
	return errors.Join(err, <-dumped)
}

// greet answers the startup of a client as the server of an established session did.
func greet(client net.Conn, server *pgconn.HijackedConn) error {
	backend := pgproto3.NewBackend(client, client)
	message, err := backend.ReceiveStartupMessage()
	if err != nil {
		return err
	}
	if _, ok := message.(*pgproto3.StartupMessage); !ok {
		return fmt.Errorf("unexpected message %T", message)
	}
	backend.Send(&pgproto3.AuthenticationOk{})
	for name, value := range server.ParameterStatuses {
		backend.Send(&pgproto3.ParameterStatus{Name: name, Value: value})
	}
	backend.Send(&pgproto3.ReadyForQuery{TxStatus: server.TxStatus})
	return backend.Flush()
}
