package sqlproxy

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/cmd/internal/socket"
)

// link is a session on the server of a moment.
type link struct {
	socket   string
	endpoint string // instead of socket: the address of the endpoint that runs the server
	conn     net.Conn
	from     *bufio.Reader
	key      pgproto3.BackendKeyData
}

// errNoServer says that nobody answers at a server's socket. The client has heard nothing yet.
var errNoServer = errors.New("could not connect to the clone")

// reply is what a server said up to its next ReadyForQuery, or up to the end of the session.
type reply struct {
	messages []byte // as they came, without BackendKeyData and ReadyForQuery
	ready    []byte // the ReadyForQuery; nil if the session has ended
	value    string // of the first column of the last row
	failure  *pgproto3.ErrorResponse
}

// dial begins a session, which ends with ctx at the latest. If the server refuses it, the greeting has the failure.
func dial(ctx context.Context, path string, parameters map[string]string) (l *link, greeting reply, err error) {
	conn, err := socket.Dial(ctx, path)
	if err != nil {
		return nil, greeting, fmt.Errorf("%w: %w", errNoServer, err)
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	l = &link{socket: path, conn: conn, from: bufio.NewReader(conn)}
	if greeting, err = l.ask(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: parameters}); err != nil {
		conn.Close()
	}
	return l, greeting, err
}

// maxReply bounds the answers that the proxy reads itself.
const maxReply = 1 << 20

const headerSize = 5 // of a message: its type and its length

// ask sends a message and reads the reply.
func (l *link) ask(m pgproto3.FrontendMessage) (r reply, err error) {
	b, err := m.Encode(nil)
	if err != nil {
		return r, err
	}
	if _, err := l.conn.Write(b); err != nil {
		return r, err
	}
	for {
		header, err := l.from.Peek(headerSize)
		if err != nil {
			if r.failure != nil {
				return r, nil
			}
			return r, err
		}
		size := 1 + int(binary.BigEndian.Uint32(header[1:]))
		if size < headerSize || len(r.messages)+size > maxReply {
			return r, errors.New("the server's reply is too long")
		}
		message := make([]byte, size)
		if _, err := io.ReadFull(l.from, message); err != nil {
			return r, err
		}
		switch body := message[headerSize:]; message[0] {
		case 'Z':
			r.ready = message
			return r, nil
		case 'K':
			if err := l.key.Decode(body); err != nil {
				return r, err
			}
			continue
		case 'D':
			var row pgproto3.DataRow
			if err = row.Decode(body); len(row.Values) > 0 {
				r.value = string(row.Values[0])
			}
		case 'E':
			r.failure = new(pgproto3.ErrorResponse)
			err = r.failure.Decode(body)
		}
		if r.messages = append(r.messages, message...); err != nil {
			return r, err
		}
	}
}

// framer passes on a stream of messages, and knows whether it has stopped between two of them.
type framer struct {
	to     io.Writer
	header []byte // the beginning of the next message
	rest   int    // bytes to the end of the current one
}

func (f *framer) between() bool { return len(f.header) == 0 && f.rest == 0 }

func (f *framer) Write(b []byte) (int, error) {
	n, err := f.to.Write(b)
	for b = b[:n]; len(b) > 0; {
		if skip := min(f.rest, len(b)); skip > 0 {
			f.rest, b = f.rest-skip, b[skip:]
			continue
		}
		take := min(headerSize-len(f.header), len(b))
		if f.header, b = append(f.header, b[:take]...), b[take:]; len(f.header) == headerSize {
			f.rest, f.header = int(binary.BigEndian.Uint32(f.header[1:]))-4, f.header[:0]
		}
	}
	return n, err
}
