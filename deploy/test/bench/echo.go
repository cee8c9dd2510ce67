package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os/exec"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/cluster/pki"
)

// The echo is what page reads are held against: another process on the loopback address that sends each 8 KiB back, and does nothing else. Reads over TLS are held
// against an echo over TLS.

const (
	echoArg    = "echo-server"
	overTLS    = "tls"
	withoutTLS = "tcp"
	echoPage   = 8192
)

// serveEcho is the other process: it prints its address and serves until it is killed. over is overTLS or withoutTLS.
func serveEcho(over string) error {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	if over == overTLS {
		authority, err := pki.NewAuthority(echoArg, time.Now())
		if err != nil {
			return err
		}
		key, err := x509.ParsePKCS8PrivateKey(authority.Key)
		if err != nil {
			return err
		}
		l = tls.NewListener(l, &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{authority.Certificate}, PrivateKey: key}}})
	}
	fmt.Println(l.Addr())
	for {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		go answer(c)
	}
}

// answer echoes until the client is gone. Answers to requests that have arrived together leave together.
func answer(c net.Conn) {
	defer c.Close()
	r, w := bufio.NewReaderSize(c, 1<<18), bufio.NewWriterSize(c, 1<<18)
	page := make([]byte, echoPage)
	for {
		if _, err := io.ReadFull(r, page); err != nil {
			return
		}
		if _, err := w.Write(page); err != nil {
			return
		}
		if r.Buffered() < echoPage {
			if err := w.Flush(); err != nil {
				return
			}
		}
	}
}

// echo is what one measurement has found.
type echo struct {
	p50            float64 // µs, one client, one page at a time
	pagesPerSecond float64 // pipelined
}

// measureEcho starts the other process and measures: one client that waits for each answer, then clients that keep depth requests under way.
func (b *bench) measureEcho(ctx context.Context, over string, clients, depth int, d time.Duration) (e echo, err error) {
	address, stop, err := b.start(ctx, echoArg, over)
	if err != nil {
		return e, err
	}
	defer func() { err = stop(err) }()
	if _, err := echoLatency(address, over, d/5); err != nil { // warms up
		return e, err
	}
	took, err := echoLatency(address, over, d)
	if err != nil {
		return e, err
	}
	slices.Sort(took)
	e.p50 = float64(took[len(took)/2].Nanoseconds()) / 1000
	counts := make([]int, clients)
	g, _ := errgroup.WithContext(ctx)
	began := time.Now()
	for i := range counts {
		g.Go(func() (err error) {
			counts[i], err = echoPipelined(address, over, depth, d)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return e, err
	}
	sum := 0
	for _, n := range counts {
		sum += n
	}
	e.pagesPerSecond = float64(sum) / time.Since(began).Seconds()
	return e, nil
}

// start runs this program as the other process, which prints its address. stop ends it, and adds to err what went wrong.
func (b *bench) start(ctx context.Context, args ...string) (address string, stop func(err error) error, err error) {
	cmd := exec.CommandContext(ctx, b.self, args...)
	out, err := cmd.StdoutPipe()
	if err != nil {
		return "", nil, err
	}
	if err := cmd.Start(); err != nil {
		return "", nil, err
	}
	stop = func(err error) error {
		killed := cmd.Process.Kill()
		if werr := cmd.Wait(); killed != nil {
			err = errors.Join(err, killed, werr)
		}
		return err
	}
	address, err = bufio.NewReader(out).ReadString('\n')
	if err != nil {
		return "", nil, stop(fmt.Errorf("%s: %w", args[0], err))
	}
	return strings.TrimSpace(address), stop, nil
}

func dialEcho(address, over string) (net.Conn, error) {
	if over == overTLS {
		return tls.Dial("tcp", address, &tls.Config{InsecureSkipVerify: true}) // the echo's certificate is made at its start
	}
	return net.Dial("tcp", address)
}

func echoLatency(address, over string, d time.Duration) ([]time.Duration, error) {
	c, err := dialEcho(address, over)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	page := make([]byte, echoPage)
	var took []time.Duration
	for end := time.Now().Add(d); len(took) == 0 || time.Now().Before(end); {
		one, err := echoOnce(c, page)
		if err != nil {
			return nil, err
		}
		took = append(took, one)
	}
	return took, nil
}

// echoOnce returns how long a page takes there and back.
func echoOnce(c net.Conn, page []byte) (time.Duration, error) {
	began := time.Now()
	if _, err := c.Write(page); err != nil {
		return 0, err
	}
	_, err := io.ReadFull(c, page)
	return time.Since(began), err
}

// echoPipelined sends depth requests in one go and reads their answers, again and again.
func echoPipelined(address, over string, depth int, d time.Duration) (int, error) {
	c, err := dialEcho(address, over)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	requests, answers := make([]byte, depth*echoPage), make([]byte, depth*echoPage)
	n := 0
	for end := time.Now().Add(d); time.Now().Before(end); n += depth {
		// Sent beside reading: both directions' buffers would fill up.
		sent := make(chan error, 1)
		go func() {
			_, err := c.Write(requests)
			sent <- err
		}()
		if _, err := io.ReadFull(c, answers); err != nil {
			return n, err
		}
		if err := <-sent; err != nil {
			return n, err
		}
	}
	return n, nil
}
