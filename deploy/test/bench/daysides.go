package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
	"everpage/wal/retry"
)

// This file has the servers on which a day's work runs.

// dayServer is a primary with whatever keeps its commits.
type dayServer interface {
	url() string
	// cpu returns the seconds so far. Those of processes that have ended in a failover may be missing.
	cpu() cpuUse
	// failOver moves the primary, and returns once that commits.
	failOver(ctx context.Context) error
	// agent returns nil for a plain directory.
	agent() *primarytest.Agent
	close() error
}

// cpuUse is CPU time by its consumer.
type cpuUse struct {
	server, mount float64
	others        float64 // the nodes, or the standby
}

// since returns the microseconds for each of some units.
func (u cpuUse) since(before cpuUse, units float64) cpuUse {
	each := func(now, then float64) float64 { return max(0, now-then) * 1e6 / units }
	return cpuUse{each(u.server, before.server), each(u.mount, before.mount), each(u.others, before.others)}
}

func (u cpuUse) details(baseline cpuUse) []measured {
	return []measured{
		of("server", "µs", u.server), of("mount", "µs", u.mount), of("node", "µs", u.others),
		of("the baseline's server", "µs", baseline.server), of("its standby", "µs", baseline.others),
	}
}

// cpuOf returns 0 for a process that has ended.
func cpuOf(pid int) float64 {
	u, _ := usageOf(pid)
	return u.cpu
}

var tunedSettings = map[string]string{"max_wal_size": "16GB", "wal_compression": "lz4"}

// plainDay is a plain directory with a synchronous standby and an archive.
type plainDay struct {
	primary, standby *pgtest.Server
	current          *pgtest.Server
	memory           memoryCap
}

func (b *bench) plainSide(name string, more map[string]string) daySide {
	start := func(ctx context.Context, dir string, memory memoryCap) (dayServer, error) {
		p := &plainDay{memory: memory}
		settings := map[string]string{
			"fsync": "on", "autovacuum": "off", "dynamic_shared_memory_type": "posix", "shared_buffers": fmt.Sprint(b.dayMemory()>>20/4, "MB"),
			"archive_mode": "on", "archive_command": "zstd -1 -q -f %p -o " + filepath.Join(dir, "archive", "%f"),
		}
		if err := p.start(ctx, dir, pgtest.Merge(settings, more)); err != nil {
			return nil, errors.Join(err, p.close())
		}
		return p, nil
	}
	return daySide{name, start}
}

func (p *plainDay) start(ctx context.Context, dir string, settings map[string]string) (err error) {
	config := pgtest.Config{Dir: filepath.Join(dir, "primary"), Settings: settings, InitdbArgs: []string{"--data-checksums"}}
	p.primary, err = pgtest.Start(ctx, config)
	if err != nil {
		return err
	}
	p.current = p.primary
	if err := p.primary.MakeDir(filepath.Join(dir, "archive")); err != nil {
		return err
	}
	p.standby, err = p.primary.Standby(ctx, "standby", pgtest.Config{Dir: filepath.Join(dir, "standby"), Settings: settings})
	if err != nil {
		return err
	}
	if _, err := p.primary.SQL(ctx, "postgres", "alter system set synchronous_standby_names = 'standby'", "select pg_reload_conf()"); err != nil {
		return err
	}
	return p.memory.add(p.primary.Pid())
}

func (p *plainDay) url() string               { return p.current.URI("postgres") }
func (p *plainDay) agent() *primarytest.Agent { return nil }

func (p *plainDay) cpu() cpuUse {
	if p.current == p.standby {
		return cpuUse{server: cpuOf(p.standby.Pid())}
	}
	return cpuUse{server: cpuOf(p.primary.Pid()), others: cpuOf(p.standby.Pid())}
}

func (p *plainDay) failOver(ctx context.Context) error {
	if err := p.primary.Stop(ctx, pgtest.Fast); err != nil {
		return err
	}
	if _, err := p.standby.SQL(ctx, "postgres", "select pg_promote(wait_seconds => 600)"); err != nil {
		return err
	}
	p.current = p.standby
	return p.memory.add(p.standby.Pid())
}

func (p *plainDay) close() (err error) {
	for _, s := range []*pgtest.Server{p.standby, p.primary} {
		if s != nil {
			err = errors.Join(err, s.Close())
		}
	}
	return err
}

// managedDay is "everpage primary".
type managedDay struct{ managedPair }

func (b *bench) managedSide(name string, nodes int, disk int64) daySide {
	start := func(ctx context.Context, dir string, memory memoryCap) (dayServer, error) {
		m := &managedDay{}
		err := m.prepare(ctx, b, dir, nodes, "--disk", fmt.Sprint(disk>>20, "MB"))
		if err == nil {
			c := m.agent()
			c.Wrapper = memory.enter()
			c.Options = []string{"-c", "autovacuum=off"}
			_, err = m.create(ctx)
		}
		if err != nil {
			return nil, errors.Join(err, m.close())
		}
		return m, nil
	}
	return daySide{name, start}
}

func (m *managedDay) url() string               { return plainURL(m.agent()) }
func (m *managedDay) agent() *primarytest.Agent { return m.agents[0] }

func (m *managedDay) cpu() (use cpuUse) {
	for _, pid := range m.agent().Processes("mount --overlay") {
		use.mount += cpuOf(pid)
	}
	use.server = cpuOf(m.agent().Pid()) - use.mount
	for _, n := range m.cluster.nodes {
		use.others += cpuOf(n.Pid())
	}
	return use
}

// failOver replaces the directory, so the successor has no page in any cache.
func (m *managedDay) failOver(ctx context.Context) error {
	if err := m.cluster.nodes[0].call(ctx, nil, "history", "fail-over"); err != nil {
		return err
	}
	return commitSoon(ctx, m.url(), "select txid_current()")
}

// close waits a moment for the killed processes, which keep their control group in use.
func (m *managedDay) close() error {
	err := m.managedPair.close()
	return errors.Join(err, retry.Sleep(context.Background(), time.Second))
}
