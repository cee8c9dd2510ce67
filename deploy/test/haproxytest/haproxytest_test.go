package haproxytest

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"everpage/deploy/test/pgtest"
)

const patience = 20 * time.Second

// fakeMachine answers GET /primary as it is told. Its server greets with its name, and then echoes.
type fakeMachine struct {
	Machine
	name      string
	isPrimary atomic.Bool
	refusals  atomic.Int64 // of checks
}

func newFakeMachine(t *testing.T, name string) *fakeMachine {
	m := &fakeMachine{name: name}
	checks := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/primary" || !m.isPrimary.Load() {
			m.refusals.Add(1)
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	t.Cleanup(checks.Close)
	port, err := pgtest.HoldPort("127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(port.Release)
	m.HTTP = checks.Listener.Addr().String()
	m.SQL = fmt.Sprint("127.0.0.1:", port.Number)
	return m
}

// promote returns the function after which the server refuses new connections.
func (m *fakeMachine) promote(t *testing.T) (refuse func()) {
	listener, err := net.Listen("tcp", m.SQL)
	if err != nil {
		t.Fatal(err)
	}
	refuse = func() { listener.Close() }
	t.Cleanup(refuse)
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				_, _ = io.Copy(conn, io.MultiReader(strings.NewReader(m.name+"\n"), conn)) // until the proxy closes it
			}()
		}
	}()
	m.isPrimary.Store(true)
	return refuse
}

// demote returns once the machine has failed many checks.
func (m *fakeMachine) demote(t *testing.T) {
	m.isPrimary.Store(false)
	enough := m.refusals.Load() + 10
	await(t, "the machine is asked", func() bool { return m.refusals.Load() >= enough })
}

func await(t *testing.T, what string, done func() bool) {
	t.Helper()
	deadline := time.After(patience)
	tick := time.Tick(10 * time.Millisecond)
	for !done() {
		select {
		case <-deadline:
			t.Fatalf("timed out until %s", what)
		case <-tick:
		}
	}
}

type session struct {
	net.Conn
	lines *bufio.Scanner
}

func dial(t *testing.T, p *Proxy) session {
	t.Helper()
	conn, err := net.Dial("tcp", p.Address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(patience)); err != nil {
		t.Fatal(err)
	}
	return session{conn, bufio.NewScanner(conn)}
}

func (s session) want(t *testing.T, line string) {
	t.Helper()
	s.lines.Scan()
	if got := s.lines.Text(); got != line {
		t.Fatalf("got %q, want %q (error: %v)", got, line, s.lines.Err())
	}
}

func (s session) wantOpen(t *testing.T) {
	t.Helper()
	if _, err := io.WriteString(s, "ping\n"); err != nil {
		t.Fatal(err)
	}
	s.want(t, "ping")
}

func (s session) wantClosed(t *testing.T) {
	t.Helper()
	s.lines.Scan()
	if err := s.lines.Err(); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal("the session is still open")
	}
}

func TestSessionsEndOnlyWithASuccessor(t *testing.T) {
	first := newFakeMachine(t, "first")
	second := newFakeMachine(t, "second")
	third := newFakeMachine(t, "third")
	refuse := first.promote(t)
	p, err := Start(t.Context(), t.TempDir(), first.Machine, second.Machine, third.Machine)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.Stop()
		if t.Failed() {
			t.Log(p.Log())
		}
	})
	old := dial(t, p)
	old.want(t, "first")
	await(t, "the primary is known", func() bool { return strings.Contains(p.Log(), "postgres/db3 is DOWN") })

	first.demote(t)
	old.wantOpen(t)

	refuse()
	waiting := dial(t, p)
	first.demote(t)
	refuse = third.promote(t)
	waiting.want(t, "third")
	old.wantClosed(t)
	waiting.wantOpen(t)

	refuse()
	third.demote(t)
	second.promote(t)
	waiting.wantClosed(t)
	dial(t, p).want(t, "second")
}
