package simnet

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
)

const (
	ipA = "127.77.0.1"
	ipB = "127.77.0.2"
	atA = ipA + ":41001"
	atB = ipB + ":41001"
)

func wantError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got error %v, want %v", got, want)
	}
}

func wantElapsed(t *testing.T, since time.Time, want time.Duration) {
	t.Helper()
	if got := time.Since(since); got != want {
		t.Fatalf("took %v, want %v", got, want)
	}
}

func connect(t *testing.T, client, server *Host) (dialed, accepted net.Conn) {
	t.Helper()
	l, err := server.Listen("tcp", "0.0.0.0:0")
	wantError(t, err, nil)
	dialed, err = client.DialContext(t.Context(), "tcp", l.Addr().String())
	wantError(t, err, nil)
	accepted, err = l.Accept()
	wantError(t, err, nil)
	wantError(t, l.Close(), nil)
	return dialed, accepted
}

func write(t *testing.T, c net.Conn, text string, want error) {
	t.Helper()
	_, err := io.WriteString(c, text)
	wantError(t, err, want)
}

// drain reads for up to a minute, and checks what came and how that ended. The end of the stream is no error.
func drain(t *testing.T, c net.Conn, text string, end error) {
	t.Helper()
	wantError(t, c.SetReadDeadline(time.Now().Add(time.Minute)), nil)
	got, err := io.ReadAll(c)
	wantError(t, err, end)
	if string(got) != text {
		t.Fatalf("read %q, want %q", got, text)
	}
}

func TestConnection(t *testing.T) {
	cases := map[string]func(t *testing.T, n *Network, a, b net.Conn){
		"blocked bytes arrive after healing": func(t *testing.T, n *Network, a, b net.Conn) {
			n.Block(ipA, ipB)
			write(t, a, "one", nil)
			write(t, a, "two", nil)
			write(t, b, "back", nil)
			drain(t, a, "back", os.ErrDeadlineExceeded)
			wantError(t, a.Close(), nil)
			drain(t, b, "", os.ErrDeadlineExceeded)
			n.Heal()
			drain(t, b, "onetwo", nil)
			write(t, b, "provokes a reset", nil)
			write(t, b, "x", syscall.EPIPE)
		},
		"delayed bytes stay in order": func(t *testing.T, n *Network, a, b net.Conn) {
			began := time.Now()
			n.Delay(ipA, ipB, time.Second)
			write(t, a, "one", nil)
			n.Heal()
			write(t, a, "two", nil)
			wantError(t, a.Close(), nil)
			drain(t, b, "onetwo", nil)
			wantElapsed(t, began, time.Second)
		},
		"only a long cut breaks it": func(t *testing.T, n *Network, a, b net.Conn) {
			n.Block(ipA, ipB)
			drain(t, b, "", os.ErrDeadlineExceeded)
			n.Unblock(ipA, ipB)
			n.Block(ipA, ipB)
			began := time.Now()
			_, err := io.ReadAll(a)
			wantError(t, err, syscall.ETIMEDOUT)
			wantElapsed(t, began, keepaliveLimit)
			write(t, b, "x", syscall.ETIMEDOUT)
		},
		"a reset breaks both ends": func(t *testing.T, n *Network, a, b net.Conn) {
			write(t, a, "one", nil)
			n.Reset(ipA)
			drain(t, a, "", syscall.ECONNRESET)
			drain(t, b, "one", syscall.ECONNRESET)
		},
		"a power cut is silent until the boot": func(t *testing.T, n *Network, a, b net.Conn) {
			old := n.Host(ipA)
			old.PowerOff()
			write(t, a, "x", syscall.ENETDOWN)
			wantError(t, a.Close(), nil)
			write(t, b, "x", nil)
			drain(t, b, "", os.ErrDeadlineExceeded)
			n.Host(ipA)
			drain(t, b, "", syscall.ECONNRESET)
			_, err := old.DialContext(t.Context(), "tcp", atB)
			wantError(t, err, syscall.ENETUNREACH)
		},
		"deadlines and Close interrupt a read": func(t *testing.T, _ *Network, a, _ net.Conn) {
			for _, moved := range []time.Duration{0, time.Second, time.Hour} {
				began := time.Now()
				time.AfterFunc(time.Second, func() { _ = a.SetDeadline(time.Now().Add(moved)) })
				drain(t, a, "", os.ErrDeadlineExceeded)
				wantElapsed(t, began, time.Second+moved)
			}
			write(t, a, "x", os.ErrDeadlineExceeded)
			time.AfterFunc(time.Second, func() { _ = a.Close() })
			drain(t, a, "", net.ErrClosed)
		},
		"messages allocate nothing": func(t *testing.T, _ *Network, a, b net.Conn) {
			go func() { _, _ = io.Copy(b, b) }()
			message := make([]byte, 100)
			allocations := testing.AllocsPerRun(100, func() {
				_ = a.SetDeadline(time.Now().Add(time.Second))
				_, _ = a.Write(message)
				_, _ = a.Read(message)
			})
			if allocations != 0 {
				t.Errorf("%v allocations for a round trip", allocations)
			}
		},
	}
	for name, run := range cases {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := New()
				a, b := connect(t, n.Host(ipA), n.Host(ipB))
				run(t, n, a, b)
				_ = a.Close() // the case may have closed it
				wantError(t, b.Close(), nil)
				if len(n.conns) != 0 {
					t.Errorf("the network keeps %d closed ends", len(n.conns))
				}
			})
		})
	}
}

func TestDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		dial := func(limit, takes time.Duration, want error) net.Conn {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			began := time.Now()
			c, err := n.Host(ipA).DialContext(ctx, "tcp", atB)
			wantError(t, err, want)
			wantElapsed(t, began, takes)
			return c
		}
		dial(time.Hour, dialLimit, syscall.ETIMEDOUT)
		b := n.Host(ipB)
		dial(time.Hour, 0, syscall.ECONNREFUSED)

		l, err := b.Listen("tcp", atB)
		wantError(t, err, nil)
		_, err = b.Listen("tcp", atB)
		wantError(t, err, syscall.EADDRINUSE)
		_, err = b.Listen("tcp", atA)
		wantError(t, err, syscall.EADDRNOTAVAIL)

		n.Block(ipB, ipA)
		dial(time.Second, time.Second, context.DeadlineExceeded)
		time.AfterFunc(time.Minute, n.Heal)
		dial(time.Hour, time.Minute, nil)
		n.Delay(ipB, ipA, time.Second)
		unaccepted := dial(time.Hour, time.Second, nil)

		wantError(t, l.Close(), nil)
		drain(t, unaccepted, "", syscall.ECONNRESET)
		_, err = l.Accept()
		wantError(t, err, net.ErrClosed)
	})
}

func TestWithinAHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		h := n.Host(ipA)
		n.Block(ipA, ipA)
		a, b := connect(t, h, h)
		n.Reset(ipA)
		h.PowerOff()
		write(t, a, "one", nil)
		drain(t, b, "one", os.ErrDeadlineExceeded)

		l, err := h.Listen("unix", "@simnet")
		wantError(t, err, nil)
		_, err = h.DialContext(t.Context(), "unix", "@simnet")
		wantError(t, err, syscall.ECONNREFUSED)
		wantError(t, l.Close(), nil)
	})
}

func TestGossip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		a, err := n.Host(ipA).GossipTransport(atA)
		wantError(t, err, nil)
		b, err := n.Host(ipB).GossipTransport(atB)
		wantError(t, err, nil)
		send := func(text string) {
			_, err := a.WriteTo([]byte(text), atB)
			wantError(t, err, nil)
		}
		n.Delay(ipA, ipB, time.Second)
		send("late")
		n.Block(ipA, ipB)
		send("dropped")
		n.Heal()
		send("prompt")
		for _, want := range []string{"prompt", "late"} {
			p := <-b.PacketCh()
			if string(p.Buf) != want || p.From.String() != atA {
				t.Fatalf("got %q from %s, want %q", p.Buf, p.From, want)
			}
		}

		c, err := a.DialTimeout(atB, time.Second)
		wantError(t, err, nil)
		write(t, c, "state", nil)
		drain(t, <-b.StreamCh(), "state", os.ErrDeadlineExceeded)

		wantError(t, b.Shutdown(), nil)
		send("unheard")
		if len(b.PacketCh()) != 0 {
			t.Errorf("got %q", (<-b.PacketCh()).Buf)
		}
	})
}

// If gRPC spun, the bubble's clock would stand still, and this test would never end.
func TestGRPCAcrossPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		l, err := n.Host(ipB).Listen("tcp", atB)
		wantError(t, err, nil)
		server := grpc.NewServer()
		grpc_health_v1.RegisterHealthServer(server, health.NewServer())
		go func() { _ = server.Serve(l) }()
		defer server.Stop()

		client, err := grpc.NewClient("passthrough:///"+atB,
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 3 * time.Second}),
			grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
				return n.Host(ipA).DialContext(ctx, "tcp", address)
			}))
		wantError(t, err, nil)
		defer client.Close()
		call := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			_, err := grpc_health_v1.NewHealthClient(client).Check(ctx, &grpc_health_v1.HealthCheckRequest{}, grpc.WaitForReady(true))
			return err
		}

		wantError(t, call(), nil)
		for from, to := range map[string]string{ipA: ipB, ipB: ipA} {
			n.Block(from, to)
			for range 3 {
				if call() == nil {
					t.Fatal("a call crossed the partition")
				}
			}
			n.Heal()
			wantError(t, call(), nil)
		}
	})
}
