package frames

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// serve answers one connection until the test ends, and returns its other end and what Serve returned.
func serve(t *testing.T, ctx context.Context, handle Handler) (net.Conn, <-chan error) {
	t.Helper()
	c, raw := pair(t)
	over := make(chan error, 1)
	var served sync.WaitGroup
	served.Go(func() {
		if err := Accept(raw); err != nil {
			raw.Close()
			over <- err
			return
		}
		over <- Serve(ctx, raw, nil, handle)
	})
	t.Cleanup(func() { c.Close(); served.Wait() })
	return c, over
}

func greet(t *testing.T, c net.Conn) *Conn {
	t.Helper()
	k, err := Greet(c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { k.Close() })
	return k
}

func ask(ctx context.Context, k *Conn, what string) (got string, err error) {
	err = k.Do(ctx, []byte(what), func(b []byte) error { got = string(b); return nil })
	return got, err
}

// echoing answers with the request, once it is let.
func echoing(slow <-chan struct{}) Handler {
	return func(ctx context.Context, request []byte, answer func(...[]byte) error) error {
		if string(request) == "slow" {
			select {
			case <-slow:
			case <-ctx.Done():
				return nil
			}
		}
		return answer([]byte("you said "), request)
	}
}

// TestSlowAnswer: others overtake it, and each gets its own.
func TestSlowAnswer(t *testing.T) {
	slow := make(chan struct{})
	c, _ := serve(t, t.Context(), echoing(slow))
	k := greet(t, c)
	first := make(chan error, 1)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		got, err := ask(t.Context(), k, "slow")
		if err == nil && got != "you said slow" {
			err = errors.New(got)
		}
		first <- err
	})
	var others sync.WaitGroup
	for i := range 2000 {
		others.Go(func() {
			what := fmt.Sprint(i, strings.Repeat("x", i))
			if got, err := ask(t.Context(), k, what); err != nil || got != "you said "+what {
				t.Errorf("%d: %q, %v", i, got, err)
			}
		})
	}
	others.Wait()
	select {
	case err := <-first:
		t.Fatalf("the slow answer was first: %v", err)
	default:
	}
	close(slow)
	if err := <-first; err != nil {
		t.Error(err)
	}
}

// TestGivenUp: the server hears that nobody waits any more, and the connection goes on.
func TestGivenUp(t *testing.T) {
	began, ended := make(chan struct{}), make(chan struct{})
	c, _ := serve(t, t.Context(), func(ctx context.Context, request []byte, answer func(...[]byte) error) error {
		if string(request) == "wait" {
			close(began)
			<-ctx.Done()
			close(ended)
		}
		return answer(request)
	})
	k := greet(t, c)
	ctx, cancel := context.WithCancel(t.Context())
	go func() { <-began; cancel() }()
	if got, err := ask(ctx, k, "wait"); !errors.Is(err, context.Canceled) {
		t.Errorf("%q, %v", got, err)
	}
	<-ended
	if got, err := ask(t.Context(), k, "next"); got != "next" || err != nil {
		t.Errorf("%q, %v", got, err)
	}
}

// TestStop: a server that stops answers what is under way, and no more.
func TestStop(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	began, slow := make(chan struct{}), make(chan struct{})
	c, over := serve(t, ctx, func(ctx context.Context, request []byte, answer func(...[]byte) error) error {
		close(began)
		<-slow
		return answer(request)
	})
	k := greet(t, c)
	go func() {
		<-began
		stop()
		close(slow)
	}()
	if got, err := ask(t.Context(), k, "last"); got != "last" || err != nil {
		t.Errorf("%q, %v", got, err)
	}
	if err := <-over; err != nil {
		t.Error(err)
	}
	<-k.Ended()
	if _, err := ask(t.Context(), k, "more"); err == nil {
		t.Error("a server that has stopped answers")
	}
}

// TestBadClients: a server ends a connection that says nonsense, and no goroutine stays behind one that dies.
func TestBadClients(t *testing.T) {
	long := make([]byte, headerLen)
	binary.LittleEndian.PutUint32(long, mostRequest+1)
	for name, say := range map[string]struct{ what, err string }{
		"a request that is too long":  {Greeting + string(long), "exceeds the limit"},
		"half a request":              {Greeting + "\x09\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00half", "unexpected EOF"},
		"half a header":               {Greeting + "\x09", "unexpected EOF"},
		"another greeting":            {"EVERPAGE PAGES 9\r\n\r\n\r\n\r\n", ErrOther.Error()},
		"half a greeting":             {Greeting[:9], "unexpected EOF"},
		"nothing":                     {"", "EOF"},
		"a request that can't be met": {Greeting + "\x01\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00x", "no"},
	} {
		c, over := serve(t, t.Context(), func(context.Context, []byte, func(...[]byte) error) error { return errors.New("no") })
		if _, err := io.WriteString(c, say.what); err != nil {
			t.Fatal(err)
		}
		if err := c.(*net.TCPConn).CloseWrite(); err != nil {
			t.Fatal(err)
		}
		if err := <-over; err == nil || !strings.Contains(err.Error(), say.err) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestOtherServer: one of gRPC is told from one that hangs up.
func TestOtherServer(t *testing.T) {
	for said, want := range map[string]error{"\x00\x00\x06\x04": ErrOther, "": io.EOF} {
		client, server := net.Pipe()
		go func() {
			defer server.Close()
			_, _ = io.ReadFull(server, make([]byte, len(Greeting)))
			_, _ = io.WriteString(server, said)
		}()
		if err := client.SetDeadline(time.Now().Add(time.Minute)); err != nil {
			t.Fatal(err)
		}
		if _, err := Greet(client); !errors.Is(err, want) {
			t.Errorf("a server that says %q: %v", said, err)
		}
		client.Close()
	}
}
