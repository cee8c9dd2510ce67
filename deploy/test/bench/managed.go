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

// managedPair is two agents of "everpage primary", and their nodes.
type managedPair struct {
	cluster *servedCluster
	agents  []*primarytest.Agent
	checks  []string // the addresses of their --http
}

// withManaged starts the nodes, and no agent.
func (b *bench) withManaged(ctx context.Context, nodes int, disk string, run func(*managedPair) error) (err error) {
	dir := filepath.Join(b.work, "managed")
	m := &managedPair{}
	defer func() { err = errors.Join(err, m.close(), os.RemoveAll(dir)) }()
	if err := m.prepare(ctx, b, dir, nodes, "--disk", disk); err != nil {
		return err
	}
	return run(m)
}

// prepare starts the nodes, and defines two agents with some more arguments.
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
			Binary: b.everpage, Dir: filepath.Join(dir, fmt.Sprint("agent", i)), Address: addresses[i],
			Args: append([]string{"--server", m.cluster.Addresses(), "--http", check, "--pg-bin", bin}, args...),
		})
		if err != nil {
			return err
		}
		m.agents = append(m.agents, c)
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
	for _, c := range m.agents {
		err = errors.Join(err, c.KillMachine())
	}
	if m.cluster != nil {
		m.cluster.kill()
	}
	return err
}

func (m *managedPair) url() string { return plainURL(m.agents...) }

// plainURL returns a URL without TLS, which the baselines do not have. Only the server's own machine is admitted so.
func plainURL(agents ...*primarytest.Agent) string {
	return primarytest.URL(agents...) + "&sslmode=disable"
}

func (m *managedPair) machines() []haproxytest.Machine {
	return []haproxytest.Machine{{SQL: m.agents[0].Address, HTTP: m.checks[0]}, {SQL: m.agents[1].Address, HTTP: m.checks[1]}}
}

// create returns the seconds until the first commit.
func (m *managedPair) create(ctx context.Context) (float64, error) {
	began := time.Now()
	if err := m.agents[0].Start(m.agents[0].CreateArgs()...); err != nil {
		return 0, err
	}
	err := commitSoon(ctx, m.url(), "create table first ()")
	return time.Since(began).Seconds(), err
}

func (m *managedPair) awaitReady(ctx context.Context) (holder *primarytest.Process, _ error) {
	for _, c := range m.agents {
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
			Agents struct {
				Holder  struct{ Address string }
				Spares  []struct{ Problem string }
				Refusal string
			} `json:"managed_primary"`
		}
		if err := m.cluster.nodes[0].call(ctx, &status, "status"); err != nil {
			return err
		}
		i := slices.IndexFunc(m.agents, func(c *primarytest.Agent) bool { return c.Address == status.Agents.Holder.Address })
		if spares := status.Agents.Spares; i < 0 || len(spares) != 1 || spares[0].Problem != "" || status.Agents.Refusal != "" {
			return fmt.Errorf("no spare is ready: %+v", status.Agents)
		}
		holder = &m.agents[i].Process
		return nil
	})
	return holder, err
}
