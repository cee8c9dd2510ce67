package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// served is a node under test.
type served struct {
	*nodetest.Node
	b      *bench
	binary string
	http   *pgtest.Port // serves metrics and profiles
	peak   float64      // the largest resident set of the processes that stop has ended, in MiB
}

// serve starts a node whose settings are the defaults, except for args.
func (b *bench) serve(ctx context.Context, dir string, env []string, args ...string) (*served, error) {
	return b.serveWith(ctx, nodetest.Config{Binary: b.everpage, Env: env, Args: args}, dir)
}

// serveWith starts a node with its data below dir.
func (b *bench) serveWith(ctx context.Context, config nodetest.Config, dir string) (n *served, err error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	n = &served{b: b, binary: config.Binary}
	if n.http, err = pgtest.HoldPort("127.0.0.1"); err != nil {
		return nil, err
	}
	config.Data = filepath.Join(dir, "data")
	config.Args = append(n.httpArgs(), config.Args...)
	n.Node, err = nodetest.Start(ctx, config)
	return n, err
}

// call runs a command of the node's binary against the node.
func (n *served) call(ctx context.Context, into any, args ...string) error {
	return command(ctx, n.binary, into, append(args, "--server", n.Address())...)
}

// stop records the node's peak memory and stops it. If the node has ended already, it reports how.
func (n *served) stop() (err error) {
	select {
	case <-n.Done():
	default:
		var kib float64
		kib, err = procValue(fmt.Sprintf("/proc/%d/status", n.Pid()), "VmHWM:")
		n.peak = max(n.peak, kib/1024)
	}
	if err := errors.Join(err, n.Stop()); err != nil {
		return fmt.Errorf("stop the node: %w\n%s", err, n.Log())
	}
	return nil
}

// statusResult is what everpage status prints, as far as it is used here.
type statusResult struct {
	Nodes []struct {
		StoreBytes   uint64 `json:"store_bytes"`
		LocalHistory struct {
			Start uint64 `json:"start_lsn"`
		} `json:"local_history"`
	} `json:"nodes"`
	Follow struct {
		State    string `json:"state"`
		Message  string `json:"message"`
		Readable pg.LSN `json:"readable_lsn"`
	} `json:"follow"`
}

// waitReadable waits until the node can read an LSN, and gives up when it makes no progress for a minute.
func (n *served) waitReadable(ctx context.Context, lsn pg.LSN) (statusResult, error) {
	last, since := pg.LSN(0), time.Now()
	for {
		var st statusResult
		if err := n.call(ctx, &st, "status"); err != nil {
			return st, err
		}
		at := st.Follow.Readable
		if at >= lsn {
			return st, nil
		}
		if at != last {
			last, since = at, time.Now()
		}
		if time.Since(since) > time.Minute {
			return st, fmt.Errorf("the node stays at %s and does not reach %s: %s, %s", at, lsn, st.Follow.State, st.Follow.Message)
		}
		if err := retry.Sleep(ctx, 100*time.Millisecond); err != nil {
			return st, err
		}
	}
}

// lookDelay is the longest time until a node has looked at synchronous_standby_names again.
const lookDelay = 25 * time.Second

// awaitFirstLook waits until the nodes have been connected to a primary for long enough to batch.
func awaitFirstLook(ctx context.Context, primary *pgtest.Server) error {
	seconds, err := sqlNumber(ctx, primary, `select coalesce(extract(epoch from now() - max(backend_start)), 0)
		from pg_stat_replication join pg_replication_slots on active_pid = pid`)
	if err != nil {
		return err
	}
	return retry.Sleep(ctx, lookDelay-time.Duration(seconds)*time.Second)
}

// nodeSettings are those of a primary with pgbench's or the shop's database.
func nodeSettings() map[string]string {
	return pgtest.Merge(walSettings, map[string]string{"checkpoint_timeout": "5min", "max_wal_size": "1GB", "wal_keep_size": "0", "wal_recycle": "on",
		"max_replication_slots": "5"})
}

// node measures reads of cached pages from a node that has followed pgbench's load.
func (b *bench) node(ctx context.Context) (err error) {
	dir := filepath.Join(b.work, "node")
	defer os.RemoveAll(dir)
	n, err := b.serve(ctx, filepath.Join(dir, "node"), nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, n.Stop()) }()
	s, err := pgtest.Start(ctx, pgtest.Config{Dir: filepath.Join(dir, "primary"), Settings: nodeSettings()})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	progress("node: a database of scale %d and %d MB of WAL", b.nodeScale, b.nodeWAL>>20)
	if _, err := s.Pgbench(ctx, "-i", "-q", "-s", strconv.Itoa(b.nodeScale)); err != nil {
		return err
	}
	if err := n.call(ctx, nil, "attach", s.URI("postgres"), "--wait"); err != nil {
		return err
	}
	if err := b.load(ctx, s, b.nodeWAL); err != nil {
		return err
	}
	target, err := quiet(ctx, s)
	if err != nil {
		return err
	}
	if _, err := n.waitReadable(ctx, target); err != nil {
		return err
	}
	return b.pages(ctx, n)
}

// quiet makes the primary write no more, and is where its WAL ends.
func quiet(ctx context.Context, s *pgtest.Server) (pg.LSN, error) {
	_, err := s.SQL(ctx, "postgres", "alter system set autovacuum = off", "select pg_reload_conf()", "checkpoint")
	if err != nil {
		return 0, err
	}
	return s.Position(ctx)
}

// getPageResult is what everpage bench getpage prints, as far as it is used here.
type getPageResult struct {
	Latency struct {
		P50  float64 `json:"p50"`
		P99  float64 `json:"p99"`
		P999 float64 `json:"p99_9"`
	} `json:"latency"`
	PagesPerSecond float64 `json:"pages_per_second"`
}

// How many clients read how many pages at a time in the pipelined measurements, ours and the echo's.
const (
	readClients = 4
	readBatch   = 32
)

// pages measures reads beside an echo, by turns: over TLS as other machines read, and without it by the node's socket as clones on its machine do.
func (b *bench) pages(ctx context.Context, n *served) error {
	d := time.Duration(b.readSeconds) * time.Second
	certificate := filepath.Join(b.work, "reader.pem")
	if err := n.call(ctx, nil, "cert", "issue", "bench", "--role", "reader", "--out", certificate); err != nil {
		return err
	}
	defer os.Remove(certificate)
	for _, way := range []struct {
		name, over string
		args       []string
	}{{"local socket", withoutTLS, nil}, {"over TLS", overTLS, []string{"--tls-cert", certificate}}} {
		var p50, p99, p999, rate, echo50, echoRate []float64
		for i := range b.runs {
			var r getPageResult
			read := []string{"bench", "getpage", "--duration", d.String(), "--clients", strconv.Itoa(readClients), "--batch", strconv.Itoa(readBatch), "--seed", strconv.FormatInt(b.seed+int64(i), 10)}
			if err := n.call(ctx, &r, append(read, way.args...)...); err != nil {
				return err
			}
			e, err := b.measureEcho(ctx, way.over, readClients, readBatch, d)
			if err != nil {
				return err
			}
			p50, p99, p999, rate = append(p50, r.Latency.P50), append(p99, r.Latency.P99), append(p999, r.Latency.P999), append(rate, r.PagesPerSecond)
			echo50, echoRate = append(echo50, e.p50), append(echoRate, e.pagesPerSecond)
			progress("pages %s, run %d: p50 %.1f µs, echo %.1f µs; pipelined %.0f pages/s, echo %.0f", way.name, i+1, r.Latency.P50, e.p50, r.PagesPerSecond, e.pagesPerSecond)
		}
		ours, peer := of("p50", "µs", p50...), of("8 KiB echo, "+way.over, "µs", echo50...)
		ratio := ours.Median / peer.Median
		b.report.compare("GetPage, warm, one client, "+way.name, "≤ 2×", ratio <= 2, "median latency for 4096 random pages of all relations; client and node share the cores",
			ours, peer, of("p99", "µs", p99...), of("p99.9", "µs", p999...))
		ours, peer = of("GetPages", "pages/s", rate...), of("8 KiB echo, "+way.over, "pages/s", echoRate...)
		ratio = ours.Median / peer.Median
		b.report.compare("GetPage, warm, pipelined, "+way.name, "≥ 0.6×", ratio >= 0.6, fmt.Sprintf("%d clients with %d pages in flight each", readClients, readBatch), ours, peer)
	}
	return nil
}
