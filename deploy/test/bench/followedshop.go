package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"everpage/deploy/test/pgtest"
	"everpage/wal/retry"
)

// This file runs a shop that several clusters follow at the same time, and counts each node's CPU time. They all get the
// same WAL on an equally busy machine, so their times can be compared. A single node counts as a cluster.

const (
	// restPeriod includes one measurement of the nodes' usage, the rarest of their frequent duties.
	restPeriod = 30 * time.Second
	// withoutStore is the argument that takes a cluster's object store away.
	withoutStore = "--store="
)

// followedShop is the primary and its followers.
type followedShop struct {
	*bench
	dir       string
	fullSize  int // orders
	primary   *pgtest.Server
	followers []shopFollower
	rounds    int64 // so far
}

type shopFollower struct {
	*servedCluster
	name    string
	uploads bool
}

func (b *bench) newFollowedShop(name string, orders int) *followedShop {
	return &followedShop{bench: b, dir: filepath.Join(b.work, "shop-"+name), fullSize: orders}
}

func (s *followedShop) orders() string { return strconv.Itoa(int(float64(s.fullSize) * s.share)) }

// start makes the primary.
func (s *followedShop) start(ctx context.Context) (err error) {
	s.primary, err = pgtest.Start(ctx, pgtest.Config{
		Dir: filepath.Join(s.dir, "primary"), InitdbArgs: []string{"--data-checksums"},
		Settings: map[string]string{"shared_buffers": "512MB", "max_wal_size": "8GB", "checkpoint_timeout": "1d", "autovacuum": "off",
			"max_wal_senders": "30", "max_replication_slots": "30"},
	})
	if err != nil {
		return err
	}
	_, err = s.primary.Psql(ctx, "postgres", s.shopLoad.schema, map[string]string{"orders": s.orders()})
	return err
}

// close removes all servers and files. It may be called again.
func (s *followedShop) close() (err error) {
	for _, f := range s.followers {
		f.kill()
	}
	if s.primary != nil {
		err = s.primary.Close()
	}
	s.followers, s.primary = nil, nil
	return errors.Join(err, os.RemoveAll(s.dir))
}

// follow starts a cluster and attaches the primary to it.
func (s *followedShop) follow(ctx context.Context, name string, nodes int, args ...string) (*servedCluster, error) {
	c, err := s.serveCluster(ctx, filepath.Join(s.dir, name), nodes, append([]string{"--cluster", name}, args...)...)
	if err != nil {
		return nil, err
	}
	s.followers = append(s.followers, shopFollower{c, name, !slices.Contains(args, withoutStore)})
	return c, c.nodes[0].call(ctx, nil, "attach", s.primary.URI("postgres"), "--wait")
}

// withholdWAL suspends the primary's WAL senders during work, which must end before the nodes time out after a minute.
func (s *followedShop) withholdWAL(ctx context.Context, work func() error) (err error) {
	senders, err := s.primary.SQL(ctx, "postgres", "select pid from pg_stat_replication join pg_replication_slots on active_pid = pid")
	if err != nil {
		return err
	}
	for _, sender := range senders {
		var pid int
		if pid, err = strconv.Atoi(sender[0]); err != nil {
			return err
		}
		if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
			return fmt.Errorf("suspend WAL sender %d: %w", pid, err)
		}
		defer func() { err = errors.Join(err, syscall.Kill(pid, syscall.SIGCONT)) }()
	}
	return work()
}

// runRound runs a checkpoint and the shop's load, without a limit on its rate.
func (s *followedShop) runRound(ctx context.Context, transactions float64) error {
	script := filepath.Join(s.dir, "shop.pgbench")
	if err := os.WriteFile(script, []byte(s.shopLoad.load), 0o644); err != nil {
		return err
	}
	s.rounds++
	if _, err := s.primary.SQL(ctx, "postgres", "checkpoint"); err != nil {
		return err
	}
	_, err := s.primary.Pgbench(ctx, "-n", "-M", "prepared", "-c", strconv.Itoa(loadClients), "-f", script, "-D", "orders="+s.orders(),
		"-t", strconv.Itoa(int(transactions*s.share/loadClients)), "--random-seed", fmt.Sprint(s.seed+s.rounds))
	return err
}

// drain waits until the nodes have ingested, uploaded and compacted everything.
func (s *followedShop) drain(ctx context.Context) error {
	end, err := s.primary.Position(ctx)
	if err != nil {
		return err
	}
	// Each question to a cluster costs its nodes CPU time, so they are asked only when they seem to be done.
	if err := s.awaitIdle(ctx); err != nil {
		return err
	}
	for _, f := range s.followers {
		if err := f.Readable(ctx, end); err != nil {
			return err
		}
		if !f.uploads {
			continue
		}
		if err := f.nodes[0].call(ctx, nil, "backup", "now"); err != nil {
			return err
		}
	}
	return s.awaitIdle(ctx)
}

// awaitIdle waits for a second in which all nodes together take less CPU time than one compaction would.
func (s *followedShop) awaitIdle(ctx context.Context) error {
	const idleCores, coresAtRest = 0.25, 0.015 // in all, and for each node
	before, err := s.clocks()
	if err != nil {
		return err
	}
	for {
		if err := retry.Sleep(ctx, time.Second); err != nil {
			return err
		}
		now, err := s.clocks()
		if err != nil {
			return err
		}
		var used float64
		for n := range now {
			used += now[n] - before[n]
		}
		if used < idleCores+coresAtRest*float64(len(now)) {
			return nil
		}
		before = now
	}
}

// clocks returns the CPU seconds that each node has used.
func (s *followedShop) clocks() (map[*served]float64, error) {
	all := map[*served]float64{}
	for _, f := range s.followers {
		seconds, err := f.cpuSeconds()
		if err != nil {
			return nil, err
		}
		for i, n := range f.nodes {
			all[n] = seconds[i]
		}
	}
	return all, nil
}

// period is what happened during a step.
type period struct {
	seconds float64
	wal     float64             // bytes
	cpu     map[*served]float64 // seconds
}

// during measures and profiles a step.
func (s *followedShop) during(ctx context.Context, step string, work func() error) (period, error) {
	defer s.profile(ctx, step)()
	start, err := walPosition(ctx, s.primary)
	if err != nil {
		return period{}, err
	}
	before, err := s.clocks()
	if err != nil {
		return period{}, err
	}
	began := time.Now()
	if err := work(); err != nil {
		return period{}, err
	}
	p := period{seconds: time.Since(began).Seconds()}
	if p.cpu, err = s.clocks(); err != nil {
		return period{}, err
	}
	for n := range p.cpu {
		p.cpu[n] -= before[n]
	}
	end, err := walPosition(ctx, s.primary)
	p.wal = float64(end - start)
	return p, err
}

func (s *followedShop) atRest(ctx context.Context) (period, error) {
	return s.during(ctx, "rest", func() error { return retry.Sleep(ctx, s.shortened(restPeriod)) })
}

func (s *followedShop) profile(ctx context.Context, step string) (stop func()) {
	var stops []func()
	for _, f := range s.followers {
		stops = append(stops, f.profile(ctx, step+"-"+f.name))
	}
	return together(stops)
}
