package frames

import (
	"bufio"
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math/big"
	mathrand "math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"everpage/deploy/test/randtest"
)

// encrypted puts TLS on both ends of a connection.
func encrypted(t *testing.T, client, server net.Conn) (net.Conn, net.Conn) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), DNSNames: []string{"server"}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	own, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(own)
	return tls.Client(client, &tls.Config{RootCAs: roots, ServerName: "server"}),
		tls.Server(server, &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}})
}

// pair are the two ends of a connection over the loopback address.
func pair(t *testing.T) (client, server net.Conn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if client, err = net.Dial("tcp", l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if server, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	return client, server
}

// TestCrowd: requests of many, of which some are slow, long or given up, on connections that break. Whoever is answered has the answer to its own request.
func TestCrowd(t *testing.T) {
	for _, secure := range []bool{false, true} {
		t.Run(fmt.Sprintf("TLS=%v", secure), func(t *testing.T) {
			seed := randtest.Seed(t)
			var answered atomic.Int64
			for round := range uint64(6) {
				client, server := pair(t)
				if secure {
					client, server = encrypted(t, client, server)
				}
				crowd(t, client, server, seed+round, round%3 == 2, &answered)
			}
			if answered.Load() == 0 {
				t.Error("nobody was answered")
			}
		})
	}
}

// crowd has a connection used by one, then by many, then by one. breaks tells that it is cut off meanwhile.
func crowd(t *testing.T, client, server net.Conn, seed uint64, breaks bool, answered *atomic.Int64) {
	answerTo := func(request []byte) []byte { // 0 to 40 kB, which the request decides
		return bytes.Repeat(request, int(request[len(request)-1])%7*700)
	}
	var served sync.WaitGroup
	served.Go(func() {
		if err := Accept(server); err != nil {
			t.Error(err)
		}
		_ = Serve(t.Context(), server, func(request []byte, answer func(...[]byte) error) (bool, error) {
			if request[0] == 's' {
				return false, nil
			}
			return true, answer(request, answerTo(request))
		}, func(ctx context.Context, request []byte, answer func(...[]byte) error) error {
			slow := time.NewTimer(time.Duration(request[len(request)-1]) * 20 * time.Microsecond)
			defer slow.Stop()
			select {
			case <-slow.C:
			case <-ctx.Done():
			}
			return answer(request, answerTo(request))
		}) // fails where the connection is cut off
	})
	defer served.Wait()
	k, err := Greet(client)
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	work := func(who int, requests int) {
		rng := mathrand.New(mathrand.NewPCG(seed, uint64(who)))
		for i := range requests {
			request := fmt.Appendf(nil, "%c%d.%d.%c", "qqqqs"[rng.IntN(5)], who, i, byte(rng.IntN(256)))
			ctx, cancel := context.WithCancel(t.Context())
			if rng.IntN(4) == 0 {
				wait := time.AfterFunc(time.Duration(rng.IntN(400))*time.Microsecond, cancel)
				defer wait.Stop()
			}
			err := k.Do(ctx, request, func(b []byte) error {
				if !bytes.Equal(b, append(request, answerTo(request)...)) {
					return fmt.Errorf("%q is answered with %d bytes, %.20q", request, len(b), b)
				}
				answered.Add(1)
				return nil
			})
			gaveUp := ctx.Err() != nil
			cancel()
			if err != nil && !breaks && !(gaveUp && errors.Is(err, context.Canceled)) {
				t.Errorf("request %q: %v", request, err)
				return
			}
		}
	}
	work(0, 30)
	var all sync.WaitGroup
	for who := range 16 {
		all.Go(func() { work(who+1, 40) })
	}
	if breaks {
		all.Go(func() { work(100, 20); server.Close() })
	}
	all.Wait()
	work(200, 30)
}

// TestGivenUpInTheMiddle: of an answer that the client gives up, a part has come. The rest does not count as the next answer.
func TestGivenUpInTheMiddle(t *testing.T) {
	for _, part := range []int{headerLen - 1, headerLen, headerLen + 3} { // bytes that come before
		client, server := pair(t)
		ctx, cancel := context.WithCancel(t.Context())
		var served sync.WaitGroup
		served.Go(func() {
			if err := Accept(server); err != nil {
				t.Error(err)
			}
			request := make([]byte, headerLen+len("first"))
			read := func(b []byte) {
				if _, err := io.ReadFull(server, b); err != nil {
					t.Error(err)
				}
			}
			write := func(b []byte) {
				if _, err := server.Write(b); err != nil {
					t.Error(err)
				}
			}
			read(request)
			write(request[:part])
			cancel()
			read(make([]byte, headerLen)) // it was given up
			write(request[part:])
			read(request)
			write(request)
		})
		k, err := Greet(client)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := ask(ctx, k, "first"); !errors.Is(err, context.Canceled) {
			t.Errorf("%q, %v", got, err)
		}
		if got, err := ask(t.Context(), k, "other"); got != "other" || err != nil {
			t.Errorf("after %d bytes: %q, %v", part, got, err)
		}
		served.Wait()
		k.Close()
		server.Close()
	}
}

// TestEndWhileIdle: a client learns that a connection has ended which it does not use.
func TestEndWhileIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		ctx, stop := context.WithCancel(t.Context())
		var served sync.WaitGroup
		served.Go(func() {
			if err := Accept(server); err != nil {
				t.Error(err)
			}
			if err := Serve(ctx, server, func(request []byte, answer func(...[]byte) error) (bool, error) { return true, answer(request) }, nil); err != nil {
				t.Error(err)
			}
		})
		k, err := Greet(client)
		if err != nil {
			t.Fatal(err)
		}
		for range 3 * inARow { // in the end it reads its answers itself
			if got, err := ask(ctx, k, "x"); got != "x" || err != nil {
				t.Fatalf("%q, %v", got, err)
			}
		}
		stop()
		began := time.Now()
		<-k.Ended()
		if took := time.Since(began); took > 2*quiet {
			t.Errorf("noticed after %s", took)
		}
		k.Close()
		served.Wait()
	})
}

// TestStopWithoutAReader: a server stops in time, whether or not the client reads what it asked for.
func TestStopWithoutAReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		ctx, stop := context.WithCancel(t.Context())
		over := make(chan error, 1)
		go func() {
			over <- Serve(ctx, server, func(request []byte, answer func(...[]byte) error) (bool, error) { return true, answer(request) }, nil)
		}()
		w := newWriter(client)
		if err := w.write(1, false, []byte("x")); err != nil {
			t.Fatal(err)
		}
		synctest.Wait() // it writes the answer
		began := time.Now()
		stop()
		if err := <-over; err != nil {
			t.Error(err)
		}
		if took := time.Since(began); took > grace {
			t.Errorf("it took %s", took)
		}
		client.Close()
	})
}

// writes counts what is written to a connection.
type writes struct {
	net.Conn
	n atomic.Int64
}

func (c *writes) Write(b []byte) (int, error) {
	c.n.Add(1)
	return c.Conn.Write(b)
}

// TestAnswersGoTogether: requests that come together are answered in one piece, but for one that takes long, which keeps none back.
func TestAnswersGoTogether(t *testing.T) {
	client, raw := net.Pipe()
	server := &writes{Conn: raw}
	slow := make(chan struct{})
	var served sync.WaitGroup
	served.Go(func() {
		if err := Serve(t.Context(), server, func(request []byte, answer func(...[]byte) error) (bool, error) {
			if string(request) == "slow" {
				return false, nil
			}
			return true, answer(request)
		}, echoing(slow)); err != nil {
			t.Error(err)
		}
	})
	var requests, answers bytes.Buffer
	for out, whats := range map[*bytes.Buffer][]string{&requests: {"a", "b", "slow", "c", "d"}, &answers: {"a", "b", "c", "d"}} {
		w := &writer{to: bufio.NewWriter(out)}
		for i, what := range whats {
			if err := w.write(uint64(i), false, []byte(what)); err != nil {
				t.Fatal(err)
			}
		}
	}
	if _, err := client.Write(requests.Bytes()); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, answers.Len())
	if _, err := io.ReadFull(client, got); err != nil {
		t.Fatal(err)
	}
	if n := server.n.Load(); n != 2 { // before the slow one, and after it
		t.Errorf("the answers came in %d pieces", n)
	}
	close(slow)
	if _, err := io.ReadFull(client, make([]byte, headerLen+len("you said slow"))); err != nil {
		t.Error(err)
	}
	client.Close()
	served.Wait()
}
