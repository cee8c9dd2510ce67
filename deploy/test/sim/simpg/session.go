package simpg

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/wal/pg"
)

// This file serves one connection with the simple query protocol. Every client is a superuser without a password.

// SQLSTATE codes.
const (
	codeInvalidValue    = "22023"
	codeUndefinedObject = "42704"
	codeDuplicateObject = "42710"
	codeLimitExceeded   = "53400"
	codeNotInState      = "55000"
	codeObjectInUse     = "55006"
	codeUndefinedFile   = "58P01"
	codeInternal        = "XX000"
)

// sqlError returns an error that is sent to the client. Any other kind ends the session.
func sqlError(code, format string, args ...any) *pgconn.PgError {
	return &pgconn.PgError{Severity: "ERROR", Code: code, Message: fmt.Sprintf(format, args...)}
}

// session is a backend or a walsender. One goroutine receives its messages, and another does the rest.
type session struct {
	server   *Server
	conn     net.Conn
	backend  *pgproto3.Backend
	pid      int
	messages chan pgproto3.FrontendMessage // closed when the client has gone
	moreWAL  chan struct{}
	ended    chan struct{}

	// These change only under the server's lock.
	name        string // application_name
	replication bool
	slot        *slot  // with which it streams
	caughtUp    bool   // its stream has reached the end of the WAL once
	flushed     pg.LSN // as the client last reported
}

func (s *Server) newSession(conn net.Conn) *session {
	s.lastPID++
	c := &session{
		server:   s,
		conn:     conn,
		backend:  pgproto3.NewBackend(conn, conn),
		pid:      s.lastPID,
		messages: make(chan pgproto3.FrontendMessage),
		moreWAL:  make(chan struct{}, 1),
		ended:    make(chan struct{}),
	}
	s.sessions = append(s.sessions, c)
	return c
}

// end terminates a session that has not ended yet. It needs the server's lock.
func (c *session) end() {
	c.server.sessions = slices.DeleteFunc(c.server.sessions, func(other *session) bool { return other == c })
	c.stopStreaming()
	close(c.ended)
	c.conn.Close()
}

// locked runs fn under the server's lock, unless the session has ended. So no session outlives a stop or a failover.
func (c *session) locked(fn func() error) error {
	c.awaitContinue()
	c.server.mu.Lock()
	defer c.server.mu.Unlock()
	select {
	case <-c.ended:
		return net.ErrClosed
	default:
		return fn()
	}
}

// update is locked for a change that cannot fail, and that an ended session does not need.
func (c *session) update(fn func()) {
	_ = c.locked(func() error {
		fn()
		return nil
	})
}

func (c *session) run() {
	defer c.update(c.end)
	if err := c.greet(); err != nil {
		return
	}
	go c.receive()
	for message := range c.messages {
		query, ok := message.(*pgproto3.Query)
		if !ok {
			continue // left over from a stream that has failed
		}
		err := c.execute(query.String)
		if e, ok := errors.AsType[*pgconn.PgError](err); ok {
			c.backend.Send(&pgproto3.ErrorResponse{Severity: e.Severity, Code: e.Code, Message: e.Message, Routine: e.Routine})
		} else if err != nil {
			return
		}
		if err := c.ready(); err != nil {
			return
		}
	}
}

func (c *session) greet() error {
	message, err := c.backend.ReceiveStartupMessage()
	if err != nil {
		return err
	}
	switch m := message.(type) {
	case *pgproto3.StartupMessage:
		c.update(func() {
			c.name = m.Parameters["application_name"]
			c.replication = isReplication(m)
		})
	case *pgproto3.CancelRequest: // queries take no time
		return net.ErrClosed
	default:
		return c.refuseMessage(m)
	}
	c.backend.Send(&pgproto3.AuthenticationOk{})
	for _, name := range []string{"server_version", "server_encoding", "client_encoding", "in_hot_standby", "standard_conforming_strings"} {
		c.backend.Send(&pgproto3.ParameterStatus{Name: name, Value: c.server.recording.Settings[name]})
	}
	c.backend.Send(&pgproto3.BackendKeyData{ProcessID: uint32(c.pid), SecretKey: make([]byte, 4)})
	return c.ready()
}

func isReplication(m *pgproto3.StartupMessage) bool { return m.Parameters["replication"] != "" }

func (c *session) refuseMessage(m pgproto3.FrontendMessage) error {
	return c.locked(func() error { return c.server.refuseUnknown(fmt.Sprintf("%T", m)) })
}

// receive passes on copies of the client's messages.
func (c *session) receive() {
	defer close(c.messages)
	for {
		message, err := c.backend.Receive()
		if err != nil {
			return
		}
		switch m := message.(type) {
		case *pgproto3.Query:
			message = &pgproto3.Query{String: m.String}
		case *pgproto3.CopyData:
			message = &pgproto3.CopyData{Data: bytes.Clone(m.Data)}
		case *pgproto3.CopyDone:
		case *pgproto3.Terminate:
			return
		default:
			_ = c.refuseMessage(m) // the client sees the connection close
			return
		}
		select {
		case c.messages <- message:
		case <-c.ended:
			return
		}
	}
}

func (c *session) execute(query string) error {
	if c.replication {
		if args := startReplicationCommand.FindStringSubmatch(query); args != nil {
			return c.startReplication(args[1], args[2], args[3])
		}
		if args := baseBackupCommand.FindStringSubmatch(query); args != nil {
			return c.baseBackup(args[1])
		}
	}
	return c.locked(func() error {
		answer, err := c.answer(query)
		if err != nil {
			return err
		}
		c.queueResult(answer)
		return nil
	})
}

// queueResult adds a result to the output buffer. Nodes read neither the names of columns nor command tags.
func (c *session) queueResult(r result) {
	const textType = 25
	if r.Columns > 0 {
		column := pgproto3.FieldDescription{Name: []byte("?column?"), DataTypeOID: textType, DataTypeSize: -1, TypeModifier: -1}
		c.backend.Send(&pgproto3.RowDescription{Fields: slices.Repeat([]pgproto3.FieldDescription{column}, r.Columns)})
	}
	for _, row := range r.Rows {
		values := make([][]byte, len(row))
		for i, text := range row {
			if text != null {
				values[i] = []byte(text)
			}
		}
		c.backend.Send(&pgproto3.DataRow{Values: values})
	}
	c.backend.Send(&pgproto3.CommandComplete{CommandTag: []byte("SELECT")})
}

func (c *session) ready() error {
	return c.send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
}

// send writes the output buffer and a message. It may wait.
func (c *session) send(m pgproto3.BackendMessage) error {
	c.awaitContinue()
	c.backend.Send(m)
	return c.backend.Flush()
}
