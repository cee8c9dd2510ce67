package sqlproxy

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"net"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/cmd/internal/socket"
)

// cancels maps the cancel keys that the proxy gave to clients to their sessions.
type cancels struct {
	sessions sync.Map // the body of a CancelRequest, as a string, to *relay
}

// add makes a key for a session, which is valid until forget is called.
func (c *cancels) add(r *relay) (key *pgproto3.BackendKeyData, forget func()) {
	key = &pgproto3.BackendKeyData{ProcessID: r.link.Load().key.ProcessID, SecretKey: make([]byte, 4)}
	if r.protocol >= pgproto3.ProtocolVersion32 {
		key.SecretKey = make([]byte, 32)
	}
	for {
		_, _ = rand.Read(key.SecretKey) // it never fails
		body := string(binary.BigEndian.AppendUint32(nil, key.ProcessID)) + string(key.SecretKey)
		if _, taken := c.sessions.LoadOrStore(body, r); !taken {
			return key, func() { c.sessions.Delete(body) }
		}
	}
}

// forward cancels the statement of the session that a key belongs to. Nobody is told whether there is one.
func (c *cancels) forward(ctx context.Context, body []byte) error {
	r, ok := c.sessions.Load(string(body))
	if !ok {
		return nil
	}
	return r.(*relay).link.Load().cancel(ctx)
}

func (l *link) dialAgain(ctx context.Context) (net.Conn, error) {
	if l.endpoint != "" {
		return (&net.Dialer{Timeout: endpointWait}).DialContext(ctx, "tcp", l.endpoint)
	}
	return socket.Dial(ctx, l.socket)
}

func (l *link) cancel(ctx context.Context) error {
	server, err := l.dialAgain(ctx)
	if err != nil {
		return err
	}
	defer server.Close()
	b, err := (&pgproto3.CancelRequest{ProcessID: l.key.ProcessID, SecretKey: l.key.SecretKey}).Encode(nil)
	if err != nil {
		return err
	}
	_ = server.SetDeadline(time.Now().Add(farewellWait))
	if _, err := server.Write(b); err != nil {
		return err
	}
	_, _ = server.Read(make([]byte, 1)) // the server closes the connection once it has passed the request on
	return nil
}
