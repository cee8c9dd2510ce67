package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"everpage/deploy/nodetest"
	"everpage/deploy/pgtest"
	"everpage/wal/pg"
)

// served is a node under test, with the default configuration.
type served struct {
	*nodetest.Node
	b *bench
}

func (b *bench) serve(ctx context.Context, dir string) (*served, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	n, err := nodetest.Start(ctx, nodetest.Config{Binary: b.everpage, Data: filepath.Join(dir, "data")})
	return &served{n, b}, err
}

// call runs a command of the binary against the node.
func (n *served) call(ctx context.Context, into any, args ...string) error {
	return n.b.command(ctx, into, append(args, "--server", n.Address())...)
}

// peak is the largest resident set that the node has had, MiB.
func (n *served) peak() (float64, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.Pid()))
	if err != nil {
		return 0, err
	}
	for _, line := range strings.Split(string(b), "\n") {
		if f := strings.Fields(line); len(f) == 3 && f[0] == "VmHWM:" {
			kib, err := strconv.ParseFloat(f[1], 64)
			return kib / 1024, err
		}
	}
	return 0, errors.New("/proc tells no VmHWM")
}

// statusResult is what everpage status prints, as far as it is used here.
type statusResult struct {
	Nodes []struct {
		StoreBytes uint64 `json:"store_bytes"`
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
		select {
		case <-ctx.Done():
			return st, context.Cause(ctx)
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// node measures what needs a running primary and a node that follows it: memory, page reads, restores.
func (b *bench) node(ctx context.Context) (err error) {
	dir := filepath.Join(b.work, "node")
	defer os.RemoveAll(dir)
	backrest, err := b.fetchBackrest(ctx)
	if err != nil {
		progress("pgBackRest is not available, using pg_basebackup as the baseline: %v", err)
	}
	s, rest, err := b.primary(ctx, filepath.Join(dir, "primary"), backrest)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	n, err := b.serve(ctx, filepath.Join(dir, "node"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, n.Stop()) }()

	progress("node: import of a database of scale %d", b.nodeScale)
	began := time.Now()
	if err := n.call(ctx, nil, "attach", s.URI("postgres"), "--wait"); err != nil {
		return err
	}
	imported := time.Since(began).Seconds()
	if err := rest.backup(ctx); err != nil {
		return err
	}
	bytes, err := databaseSize(ctx, s)
	if err != nil {
		return err
	}
	b.report.add("initial import by attach", "", true, 0, fmt.Sprintf("a database of %.0f MB, with the primary on the same cores", bytes/1e6),
		of("import", "MB/s", bytes/1e6/imported))

	progress("node: load of %d MB of WAL", b.nodeWAL>>20)
	before, err := walPosition(ctx, s)
	if err != nil {
		return err
	}
	if err := b.load(ctx, s, b.nodeWAL); err != nil {
		return err
	}
	target, err := quiet(ctx, s)
	if err != nil {
		return err
	}
	began = time.Now()
	st, err := n.waitReadable(ctx, target)
	if err != nil {
		return err
	}
	lag := time.Since(began).Seconds()
	written := float64(target-before) / 1e6
	b.report.add("lag at the end of the load", "", true, 0, "time until the last WAL record of the load was readable", of("lag", "s", lag))
	store := float64(0)
	for _, node := range st.Nodes {
		store += float64(node.StoreBytes) / 1e6
	}
	b.report.add("page store size", "", true, store/(bytes/1e6+written), "", of("store", "MB", store), of("database + WAL", "MB", bytes/1e6+written))

	if err := b.pages(ctx, n); err != nil {
		return err
	}
	if err := b.restores(ctx, n, s, rest, target); err != nil {
		return err
	}
	peak, err := n.peak()
	if err != nil {
		return err
	}
	note := fmt.Sprintf("default configuration; a database of %.0f MB and %.0f MB of WAL, then page reads and restores", bytes/1e6, written)
	b.report.add("peak memory of a node (VmHWM)", "≤ 512 MiB", peak <= 512, 0, note, of("peak", "MiB", peak))
	return nil
}

// quiet makes the primary write no more, and is where its WAL ends.
func quiet(ctx context.Context, s *pgtest.Server) (pg.LSN, error) {
	_, err := s.SQL(ctx, "postgres", "alter system set autovacuum = off", "select pg_reload_conf()", "checkpoint")
	if err != nil {
		return 0, err
	}
	v, err := s.CurrentLSN(ctx)
	if err != nil {
		return 0, err
	}
	return pg.ParseLSN(v)
}

// getPageResult is what everpage bench getpage prints, as far as it is used here.
type getPageResult struct {
	Pages   int `json:"pages"`
	Latency struct {
		N    int     `json:"n"`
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
		b.report.add("GetPage, warm, one client, "+way.name, "≤ 2×", ratio <= 2, ratio, "median latency for 4096 random pages of all relations; client and node share the cores",
			ours, peer, of("p99", "µs", p99...), of("p99.9", "µs", p999...))
		ours, peer = of("GetPages", "pages/s", rate...), of("8 KiB echo, "+way.over, "pages/s", echoRate...)
		ratio = ours.Median / peer.Median
		b.report.add("GetPage, warm, pipelined, "+way.name, "≥ 0.6×", ratio >= 0.6, ratio, fmt.Sprintf("%d clients with %d pages in flight each", readClients, readBatch), ours, peer)
	}
	return nil
}
