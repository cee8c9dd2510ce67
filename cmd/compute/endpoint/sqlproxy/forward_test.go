package sqlproxy

import (
	"bufio"
	"context"
	"net"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// slowFirstWrite returns late from its first write, as on a busy machine: only once the driver has read the response in
// the background, and has begun to read again.
type slowFirstWrite struct {
	net.Conn
	reads        atomic.Int32
	readingAgain chan struct{}
}

func (c *slowFirstWrite) Read(b []byte) (int, error) {
	if c.reads.Add(1) == 2 {
		close(c.readingAgain)
	}
	return c.Conn.Read(b)
}

func (c *slowFirstWrite) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if err == nil {
		<-c.readingAgain
	}
	return n, err
}

func TestForwardedSessionAfterSlowLogin(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	greet(t, socket, "answer")
	config, err := pgconn.ParseConfig("host=127.0.0.1 user=r sslmode=disable")
	if err != nil {
		t.Fatal(err)
	}
	config.DialFunc = func(context.Context, string, string) (net.Conn, error) {
		conn, err := net.Dial("unix", socket)
		return &slowFirstWrite{Conn: conn, readingAgain: make(chan struct{})}, err
	}
	conn, err := pgconn.ConnectConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := hijack(t.Context(), conn)
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Conn.Close()
	if err := raw.Conn.SetDeadline(time.Now().Add(20 * time.Second)); err != nil {
		t.Fatal(err)
	}
	l := &link{conn: raw.Conn, from: bufio.NewReader(raw.Conn)}
	got, err := l.ask(&pgproto3.Query{String: "select"})
	if err != nil || got.value != "answer" {
		t.Errorf("the first query returned %q, %v", got.value, err)
	}
}
