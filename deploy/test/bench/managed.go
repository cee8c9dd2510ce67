package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"everpage/deploy/test/haproxytest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
	"everpage/wal/retry"
)

// managedPair is two copies of "everpage primary", and their nodes.
type managedPair struct {
	cluster *servedCluster
	copies  []*primarytest.Copy
	checks  []string // the addresses of their --http
}

// withManaged starts the nodes, and no copy.
func (b *bench) withManaged(ctx context.Context, nodes int, disk string, run func(*managedPair) error) (err error) {
	dir := filepath.Join(b.work, "managed")
	m := &managedPair{}
	defer func() { err = errors.Join(err, m.close(), os.RemoveAll(dir)) }()
	if err := m.prepare(ctx, b, dir, nodes, "--disk", disk); err != nil {
		return err
	}
	return run(m)
}

// prepare starts the nodes, and defines two copies with some more arguments.
func (m *managedPair) prepare(ctx context.Context, b *bench, dir string, nodes int, args ...string) error {
	bin, err := pgtest.Fetch(ctx, int(pgtest.DefaultMajor))
	if err != nil {
		return err
	}
	m.cluster, err = b.serveCluster(ctx, filepath.Join(dir, "nodes"), nodes)
	if err != nil {
		return err
	}
	addresses, err := freeAddresses(4)
	if err != nil {
		return err
	}
	m.checks = addresses[2:]
	for i, check := range m.checks {
		c, err := primarytest.New(primarytest.Config{
			Binary: b.everpage, Dir: filepath.Join(dir, fmt.Sprint("copy", i)), Address: addresses[i],
			Args: append([]string{"--server", m.cluster.addresses(), "--http", check, "--pg-bin", bin}, args...),
		})
		if err != nil {
			return err
		}
		m.copies = append(m.copies, c)
	}
	return nil
}

// freeAddresses returns different free addresses on loopback.
func freeAddresses(count int) ([]string, error) {
	var addresses []string
	for len(addresses) < count {
		address, err := freeAddress("127.0.0.1")
		if err != nil {
			return nil, err
		}
		if !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}
	return addresses, nil
}

// freeAddress returns an address on a host, with a port that is free on this machine.
func freeAddress(host string) (string, error) {
	port, err := pgtest.HoldPort("127.0.0.1")
	if err != nil {
		return "", err
	}
	defer port.Release()
	return fmt.Sprint(host, ":", port.Number), nil
}

func (m *managedPair) close() (err error) {
	for _, c := range m.copies {
		err = errors.Join(err, c.KillMachine())
	}
	if m.cluster != nil {
		m.cluster.kill()
	}
	return err
}

func (m *managedPair) url() string { return plainURL(m.copies...) }

// plainURL returns a URL without TLS, which the baselines do not have. Only the server's own machine is admitted so.
func plainURL(copies ...*primarytest.Copy) string {
	return primarytest.URL(copies...) + "&sslmode=disable"
}

func (m *managedPair) machines() []haproxytest.Machine {
	return []haproxytest.Machine{{SQL: m.copies[0].Address, HTTP: m.checks[0]}, {SQL: m.copies[1].Address, HTTP: m.checks[1]}}
}

// create returns the seconds until the first commit.
func (m *managedPair) create(ctx context.Context) (float64, error) {
	began := time.Now()
	if err := m.copies[0].Start(m.copies[0].CreateArgs()...); err != nil {
		return 0, err
	}
	err := commitSoon(ctx, m.url(), "create table first ()")
	return time.Since(began).Seconds(), err
}

func (m *managedPair) awaitReady(ctx context.Context) (holder *primarytest.Process, _ error) {
	for _, c := range m.copies {
		if !c.Running() {
			if err := errors.Join(c.KillMachine(), c.Start()); err != nil {
				return nil, err
			}
		}
	}
	err := repeatUntil(ctx, func(ctx context.Context) error {
		if err := retry.Sleep(ctx, time.Second); err != nil {
			return err
		}
		var status struct {
			Copies struct {
				Holder  struct{ Address string }
				Spares  []struct{ Problem string }
				Refusal string
			} `json:"managed_primary"`
		}
		if err := m.cluster.nodes[0].call(ctx, &status, "status"); err != nil {
			return err
		}
		i := slices.IndexFunc(m.copies, func(c *primarytest.Copy) bool { return c.Address == status.Copies.Holder.Address })
		if spares := status.Copies.Spares; i < 0 || len(spares) != 1 || spares[0].Problem != "" || status.Copies.Refusal != "" {
			return fmt.Errorf("no spare is ready: %+v", status.Copies)
		}
		holder = &m.copies[i].Process
		return nil
	})
	return holder, err
}
