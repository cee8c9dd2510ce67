package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
)

// This file compares the commits of "everpage primary" with those of release 0.8, whose nodes were synchronous standbys. Each
// release has a primary and three nodes of its own, and they work in turn.

const flushBaseline = "0.8"

var flushLoads = []struct {
	clients int
	aim     float64
}{{1, 1}, {4, 0.9}, {32, 1}}

// network is where a primary and its nodes are.
type network struct {
	name               string
	nodesHost, ownHost string
	wrapper            []string // runs a command on the primary's machine
}

var loopback = network{name: "on loopback", nodesHost: "127.0.0.1", ownHost: "127.0.0.1"}

func (b *bench) flush(ctx context.Context) (err error) {
	dir := filepath.Join(b.work, "flush")
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	baseline, err := b.buildRelease(ctx, flushBaseline)
	if err != nil {
		return err
	}
	if b.wants("loopback") {
		if err := b.compareFlushes(ctx, filepath.Join(dir, "loopback"), baseline, loopback); err != nil {
			return err
		}
	}
	if !b.wants("delay") {
		return nil
	}
	machine, err := startDistantMachine(ctx, time.Millisecond)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, machine.close()) }()
	far := network{name: "with 1 ms of delay", nodesHost: nearHost, ownHost: distantHost, wrapper: machine.wrapper()}
	return b.compareFlushes(ctx, filepath.Join(dir, "delay"), baseline, far)
}

// buildRelease builds an earlier release with its profile, as it was shipped.
func (b *bench) buildRelease(ctx context.Context, release string) (string, error) {
	root, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}").Output()
	if err != nil {
		return "", fmt.Errorf("find the checkout: %w", err)
	}
	script := filepath.Join(strings.TrimSpace(string(root)), "deploy/test/package/before.sh")
	source, err := exec.CommandContext(ctx, script, "--source", release).Output()
	if err != nil {
		return "", fmt.Errorf("get the source of release %s: %w", release, err)
	}
	binary := filepath.Join(b.work, "everpage-"+release)
	build := exec.CommandContext(ctx, "go", "build", "-buildvcs=false", "-o", binary, "./cmd/everpage")
	build.Dir = strings.TrimSpace(string(source))
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build release %s: %w: %s", release, err, out)
	}
	return binary, nil
}

func (b *bench) compareFlushes(ctx context.Context, dir, baseline string, net network) (err error) {
	ours, theirs := &flushSide{bench: b, network: net}, &flushSide{bench: b, network: net}
	defer func() { err = errors.Join(err, ours.close(), theirs.close()) }()
	if err := ours.start(ctx, b.everpage, filepath.Join(dir, "ours")); err != nil {
		return err
	}
	if err := theirs.start(ctx, baseline, filepath.Join(dir, "baseline")); err != nil {
		return fmt.Errorf("release %s: %w", flushBaseline, err)
	}
	note := "each transaction inserts one row, on three nodes with default settings. The delay is that of a round trip between the primary and " +
		"the nodes, over TLS; the clients are on the primary's machine. The two releases work in turn"
	for _, load := range flushLoads {
		var rates [2]series
		for range 2 * b.runs {
			for i, side := range []*flushSide{ours, theirs} {
				if err := rates[i].add(side.insert(ctx, load.clients)); err != nil {
					return err
				}
			}
		}
		we, peer := of("Everpage", "tps", rates[0]...), of("release "+flushBaseline, "tps", rates[1]...)
		what := fmt.Sprintf("commits %s, clients: %d", net.name, load.clients)
		b.report.compare(what, fmt.Sprintf("≥ %g×", load.aim), we.Median >= load.aim*peer.Median, note, we, peer)
		note = ""
	}
	return nil
}

// flushSide is the primary and the nodes of one release.
type flushSide struct {
	inserter
	network network
	options []string // of postgres
	cluster *servedCluster
	primary *primarytest.Agent
}

// inserter runs the clients of one server.
type inserter struct {
	*bench
	pgBin   string
	url     string
	wrapper []string // runs a command on the server's machine
}

const createRows = "create table rows (id int, pad text)"

func (s *flushSide) start(ctx context.Context, binary, dir string) (err error) {
	s.pgBin, err = pgtest.Fetch(ctx, int(pgtest.DefaultMajor))
	if err != nil {
		return err
	}
	s.cluster, err = s.serveClusterOf(ctx, nodetest.Config{Binary: binary, Host: s.network.nodesHost}, filepath.Join(dir, "nodes"), 3)
	if err != nil {
		return err
	}
	token, err := exec.CommandContext(ctx, binary, "cert", "token", "db", "--server", s.cluster.nodes[0].Address()).Output()
	if err != nil {
		return fmt.Errorf("create a token: %w", err)
	}
	tokenFile := filepath.Join(dir, "token")
	if err := os.WriteFile(tokenFile, token, 0o600); err != nil {
		return err
	}
	address, err := freeAddress(s.network.ownHost)
	if err != nil {
		return err
	}
	s.primary, err = primarytest.New(primarytest.Config{
		Binary: binary, Dir: filepath.Join(dir, "primary"), Address: address, Wrapper: s.network.wrapper, Options: s.options,
		Args: []string{"--server", s.cluster.Addresses(), "--token-file", tokenFile, "--disk", "4GB", "--pg-bin", s.pgBin},
	})
	if err != nil {
		return err
	}
	s.url = plainURL(s.primary)
	s.wrapper = s.network.wrapper
	if err := s.primary.Start(s.primary.CreateArgs()...); err != nil {
		return err
	}
	err = repeatUntil(ctx, func(ctx context.Context) error {
		_, err := s.client(ctx, "", "psql", "-X", "-c", createRows)
		return err
	})
	if err != nil {
		return fmt.Errorf("%w\n%s", err, s.primary.Log())
	}
	_, err = s.insert(ctx, 4) // until the shards have settled
	return err
}

// client runs one of PostgreSQL's programs on the server's machine.
func (s inserter) client(ctx context.Context, input, program string, args ...string) (string, error) {
	line := slices.Concat(s.wrapper, []string{filepath.Join(s.pgBin, program)}, args, []string{s.url})
	cmd := exec.CommandContext(ctx, line[0], line[1:]...)
	cmd.Stdin = strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", program, err, out)
	}
	return string(out), nil
}

// insert returns the commits a second.
func (s inserter) insert(ctx context.Context, clients int) (float64, error) {
	out, err := s.client(ctx, "insert into rows values (:client_id, repeat('x', 100))", "pgbench", "-n", "-M", "prepared", "-f", "-",
		"-c", strconv.Itoa(clients), "-T", strconv.Itoa(s.readSeconds))
	if err != nil {
		return 0, err
	}
	return rateIn(out)
}

func (s *flushSide) close() (err error) {
	if s.primary != nil {
		err = s.primary.KillMachine()
	}
	if s.cluster != nil {
		s.cluster.kill()
	}
	return err
}
