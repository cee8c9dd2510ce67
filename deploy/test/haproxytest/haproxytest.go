// Package haproxytest runs Debian's HAProxy with deploy/haproxy/haproxy.cfg, for tests and benchmarks.
package haproxytest

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"everpage/deploy/haproxy"
	"everpage/deploy/test/pgtest"
	"everpage/wal/retry"
)

//go:embed fetch.sh
var fetchScript string

// Machine is an agent of "everpage primary", or a member of Patroni.
type Machine struct {
	SQL  string // host:port of its server
	HTTP string // host:port at which it answers GET /primary
}

// Proxy is a running HAProxy.
type Proxy struct {
	Address string // host:port for clients

	ports []*pgtest.Port
	log   string // file
	cmd   *exec.Cmd
	done  chan struct{}
}

// Start returns once HAProxy listens on a free port of 127.0.0.1. The machines need not run yet. dir gets its
// configuration and its log.
func Start(ctx context.Context, dir string, machines ...Machine) (*Proxy, error) {
	p := &Proxy{log: filepath.Join(dir, "haproxy.log")}
	if err := p.start(ctx, dir, machines); err != nil {
		p.Stop()
		return nil, fmt.Errorf("start HAProxy: %w", err)
	}
	return p, nil
}

func (p *Proxy) start(ctx context.Context, dir string, machines []Machine) error {
	program, err := Fetch(ctx)
	if err != nil {
		return err
	}
	p.Address, err = p.holdAddress()
	if err != nil {
		return err
	}
	internal, err := p.holdAddress()
	if err != nil {
		return err
	}
	config, err := configure(p.Address, internal, machines)
	if err != nil {
		return err
	}
	file := filepath.Join(dir, "haproxy.cfg")
	if err := os.WriteFile(file, []byte(config), 0o644); err != nil {
		return err
	}
	if err := p.run(program, file); err != nil {
		return err
	}
	return p.await(ctx, internal)
}

// Fetch returns the path of the program, and fetches it first if it is not installed.
func Fetch(ctx context.Context) (program string, _ error) {
	return pgtest.FetchTool(ctx, fetchScript)
}

func (p *Proxy) holdAddress() (string, error) {
	const host = "127.0.0.1"
	port, err := pgtest.HoldPort(host)
	if err != nil {
		return "", err
	}
	p.ports = append(p.ports, port)
	return net.JoinHostPort(host, strconv.Itoa(port.Number)), nil
}

// configure changes only the addresses and the account of the shipped file.
func configure(address, internal string, machines []Machine) (string, error) {
	var httpServers, sqlServers strings.Builder
	for i, m := range machines {
		fmt.Fprintf(&httpServers, "    server db%d %s\n", i+1, m.HTTP)
		fmt.Fprintf(&sqlServers, "    server db%d %s\n", i+1, m.SQL)
	}
	config := haproxy.Config
	for _, edit := range []struct{ pattern, text string }{
		{`( +(user|group) haproxy\n)+`, ""}, // it may not exist, and another account would outlive this process
		{`127\.0\.0\.1:8009`, internal},
		{`bind :5432`, "bind " + address},
		{`( +server \w+ \w+\.example:8008\n)+`, httpServers.String()},
		{`( +server \w+ \w+\.example:5432\n)+`, sqlServers.String()},
	} {
		pattern := regexp.MustCompile(edit.pattern)
		if !pattern.MatchString(config) {
			return "", fmt.Errorf("haproxy.cfg has nothing that matches %s", pattern)
		}
		config = pattern.ReplaceAllLiteralString(config, edit.text)
	}
	return config, nil
}

func (p *Proxy) run(program, config string) error {
	log, err := os.Create(p.log)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(program, "-db", "-dW", "-f", config) // in the foreground, and a warning is an error
	cmd.Stdout = log
	cmd.Stderr = log
	done := make(chan struct{})
	err = pgtest.StartChild(cmd, syscall.SIGKILL, func() {
		_ = cmd.Wait() // its log says why it has ended
		close(done)
	})
	if err != nil {
		return err
	}
	p.cmd = cmd
	p.done = done
	return nil
}

// await waits until HAProxy answers a request, which it does only after it has bound all addresses.
func (p *Proxy) await(ctx context.Context, internal string) error {
	for !answers(ctx, internal) {
		select {
		case <-p.done:
			return errors.New(p.Log())
		default:
		}
		if err := retry.Sleep(ctx, 10*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

func answers(ctx context.Context, address string) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address, nil)
	if err != nil {
		return false
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return false
	}
	resp.Body.Close()
	return true
}

// Log returns all that HAProxy has printed.
func (p *Proxy) Log() string {
	content, _ := os.ReadFile(p.log) // it may not have been started
	return string(content)
}

// Stop kills HAProxy, and waits for it. It must be called once.
func (p *Proxy) Stop() {
	if p.cmd != nil {
		_ = p.cmd.Process.Kill() // it may have exited
		<-p.done
	}
	for _, port := range p.ports {
		port.Release()
	}
}
