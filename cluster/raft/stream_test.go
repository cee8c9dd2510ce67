package raft

import (
	"io"
	"net"
	"testing"
	"time"
)

func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// connect returns both ends of a new connection to a stream.
func connect(t *testing.T, s *stream) (client, served net.Conn) {
	t.Helper()
	client, err := net.Dial("tcp", s.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	if served, err = s.Accept(); err != nil {
		t.Fatal(err)
	}
	return client, served
}

// Connections to Raft's port that say nothing are closed, and so are those of too many that were silent for the longest time.
func TestSilentConnections(t *testing.T) {
	s := newStream(listen(t), "", func() string { return "one" }, plain{})
	s.wait = time.Millisecond
	defer s.Close()
	c, served := connect(t, s)
	if n, err := served.Read(make([]byte, 1)); err == nil {
		t.Errorf("%d bytes came", n)
	}
	if err := served.Close(); err != nil {
		t.Error(err)
	}
	if _, err := c.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("it is still open: %v", err)
	}
	s.wait = time.Minute
	var clients []net.Conn
	for range maxTaken + 3 {
		c, served = connect(t, s)
		clients = append(clients, c)
	}
	for _, c := range clients[:3] {
		if _, err := c.Read(make([]byte, 1)); err != io.EOF {
			t.Errorf("one of too many is still open: %v", err)
		}
	}
	if _, err := clients[maxTaken+2].Write([]byte("\x03oneX")); err != nil {
		t.Error(err)
	}
	if n, err := served.Read(make([]byte, 1)); n != 1 || err != nil {
		t.Errorf("the newest one: %d bytes, %v", n, err)
	}
}

// The oldest connection is not evicted if it is active.
func TestActiveConnectionIsKept(t *testing.T) {
	s := newStream(listen(t), "", func() string { return "one" }, plain{})
	defer s.Close()
	client, served := connect(t, s)
	for i := range 2 * maxTaken {
		message := "X"
		if i == 0 {
			message = "\x03oneX"
		}
		if _, err := client.Write([]byte(message)); err != nil {
			t.Fatal(err)
		}
		if n, err := served.Read(make([]byte, 1)); n != 1 || err != nil {
			t.Fatalf("after %d other connections: read %d bytes, %v", i, n, err)
		}
		connect(t, s)
	}
}
