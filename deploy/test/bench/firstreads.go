package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/s3test"
)

// keyClients is the number of clients that read by key at once.
const keyClients = 2

// readKeys returns the hashes of some rows of the main table.
func (w workload) readKeys(ctx context.Context, s *pgtest.Server, keys []int64, clients int) ([]int64, error) {
	hashes, query := make([]int64, len(keys)), w.keyQuery()
	group, ctx := errgroup.WithContext(ctx)
	for client := range clients {
		group.Go(func() error {
			conn, err := s.Conn(ctx, "postgres")
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			for i := client; i < len(keys); i += clients {
				if err := conn.QueryRow(ctx, query, keys[i]).Scan(&hashes[i]); err != nil {
					return fmt.Errorf("row %d of %s: %w", keys[i], w.table, err)
				}
			}
			return nil
		})
	}
	return hashes, group.Wait()
}

// digest returns the number of rows and a hash of the contents of every table.
func digest(ctx context.Context, s *pgtest.Server) (string, error) {
	return s.Psql(ctx, "postgres", `select format('select %L, count(*), sum(hashtextextended(t::text, 0)) from %I t', tablename, tablename)
		from pg_tables where schemaname = 'public' order by tablename \gexec`, nil)
}

// replica is a server that must answer as the primary did at a moment. Its methods fail if it does not.
type replica struct {
	server *pgtest.Server
	load   workload
	moment moment
	began  time.Time // when the command that made the server was started
}

// byKey reads a range of the moment's keys, and returns the reads per second.
func (r replica) byKey(ctx context.Context, from, to, clients int) (float64, error) {
	began := time.Now()
	got, err := r.load.readKeys(ctx, r.server, r.moment.keys[from:to], clients)
	if err == nil && !slices.Equal(got, r.moment.hashes[from:to]) {
		err = fmt.Errorf("WRONG ANSWER at %s: rows read by key differ from the primary's", r.moment.lsn)
	}
	return float64(to-from) / time.Since(began).Seconds(), err
}

// firstRow reads one row, and returns the seconds since the command that made the server.
func (r replica) firstRow(ctx context.Context) (float64, error) {
	_, err := r.byKey(ctx, 0, 1, 1)
	return time.Since(r.began).Seconds(), err
}

// otherRows reads all keys but the first and the later ones, and returns the reads per second.
func (r replica) otherRows(ctx context.Context) (float64, error) {
	return r.byKey(ctx, 1, len(r.moment.keys)-r.moment.later, keyClients)
}

// scan reads the main table, and returns MB/s.
func (r replica) scan(ctx context.Context) (float64, error) {
	began := time.Now()
	got, err := r.server.Value(ctx, "postgres", r.load.scanQuery())
	if err == nil && got != r.moment.scan {
		err = fmt.Errorf("WRONG ANSWER at %s: a scan returns %s, but the primary's returned %s", r.moment.lsn, got, r.moment.scan)
	}
	return r.moment.bytes / 1e6 / time.Since(began).Seconds(), err
}

// verify reads all tables.
func (r replica) verify(ctx context.Context) error {
	got, err := digest(ctx, r.server)
	if err == nil && got != r.moment.digest {
		err = fmt.Errorf("WRONG ANSWER at %s: the tables' digests are %q, but the primary's were %q", r.moment.lsn, got, r.moment.digest)
	}
	return err
}

// chill restarts a node, waits until it is idle, and leaves none of its files or objects in any cache.
func (l *lasting) chill(ctx context.Context, n *served) error {
	if err := errors.Join(n.stop(), uncache(n.Data()), uncache(l.bucket())); err != nil {
		return err
	}
	if err := n.StartAgain(ctx); err != nil {
		return err
	}
	if _, err := n.waitReadable(ctx, l.end.lsn); err != nil {
		return err
	}
	return errors.Join(waitIdle(ctx, n.Pid(), time.Second), uncache(n.Data()))
}

// inColdClone calls fn with a new clone of a node whose caches are empty. what names the node's profile.
func (l *lasting) inColdClone(ctx context.Context, n *served, m moment, what string, fn func(replica) error) (err error) {
	if err := l.chill(ctx, n); err != nil {
		return err
	}
	clones, err := nodetest.StartClones(n.Node)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, clones.Close()) }()
	defer n.profile(ctx, what)()
	began := time.Now()
	c, err := clones.Create(ctx, "cold", "--lsn", m.lsn.String())
	if err != nil {
		return err
	}
	server, err := pgtest.Of(ctx, pgtest.DefaultMajor, filepath.Join(clones.Dir, c.Name, "socket"), c.SocketPort())
	if err != nil {
		return err
	}
	return fn(replica{server, l.workload, m, began})
}

// inRestored calls fn with a stock server on the data directory that restore writes.
func (l *lasting) inRestored(ctx context.Context, m moment, restore func(data string) error, fn func(replica) error) (err error) {
	dir := filepath.Join(l.dir, "restored")
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	settle()
	data, began := filepath.Join(dir, "data"), time.Now()
	if err := restore(data); err != nil {
		return err
	}
	s, err := pgtest.Open(ctx, data, pgtest.Config{Dir: filepath.Join(dir, "server"), ReadyTimeout: 20 * time.Minute,
		Settings: pgtest.Merge(l.settings(), map[string]string{"archive_mode": "off", "autovacuum": "off"})})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	// A recovering server answers as soon as it is consistent, which is before the target.
	if err := s.WaitTrue(ctx, "select not pg_is_in_recovery()"); err != nil {
		return err
	}
	return fn(replica{s, l.workload, m, began})
}

// series collects the repetitions of a measurement.
type series []float64

// add appends the result of a measurement, unless that has failed.
func (s *series) add(value float64, err error) error {
	if err == nil {
		*s = append(*s, value)
	}
	return err
}

// keyReads are the first reads by key of several clones.
type keyReads struct {
	firstRow        series
	rate, withLater series // reads per second
}

func (k *keyReads) measure(ctx context.Context, r replica) error {
	if err := k.firstRow.add(r.firstRow(ctx)); err != nil {
		return err
	}
	return k.measureRates(ctx, r)
}

func (k *keyReads) measureRates(ctx context.Context, r replica) error {
	began := time.Now()
	if err := k.rate.add(r.otherRows(ctx)); err != nil || r.moment.later == 0 {
		return err
	}
	all := len(r.moment.keys)
	_, err := r.byKey(ctx, all-r.moment.later, all, keyClients)
	return k.withLater.add(float64(all-1)/time.Since(began).Seconds(), err)
}

// storeDelay is added to each request to the distant object store.
const storeDelay = 20 * time.Millisecond

// distantStore is an S3 server that serves the node's object store with a delay.
type distantStore struct {
	url   string
	env   []string
	proxy *s3test.Proxy
	reads atomic.Int64 // requests
}

// loseNode deletes the node and the primary, so that only the object store is left.
func (l *lasting) loseNode(ctx context.Context) (*distantStore, error) {
	if err := errors.Join(l.node.stop(), os.RemoveAll(l.node.Data()), l.primary.Stop(ctx, pgtest.Fast)); err != nil {
		return nil, err
	}
	s3, err := s3test.Start(ctx, filepath.Join(l.dir, "s3"))
	if err != nil {
		return nil, err
	}
	l.closers = append(l.closers, func() error { s3.Kill(); return nil })
	proxy, stop, err := s3test.StartProxy(s3)
	if err != nil {
		return nil, err
	}
	l.closers = append(l.closers, func() error { stop(); return nil })
	d := &distantStore{url: proxy.URL(bucketName, bucketPrefix), env: s3.Env(), proxy: proxy}
	proxy.Decide(func(r *http.Request) s3test.Fault {
		if r.Method == http.MethodGet || r.Method == http.MethodHead {
			d.reads.Add(1)
		}
		return s3test.Fault{Delay: storeDelay}
	})
	return d, nil
}

// distantReads are the first reads of several clones whose pages are in the distant object store.
type distantReads struct {
	firstRow, scan             series
	requests, kilobytes, milli series // for each row that is read by key
}

// distantKeys is the number of rows that a clone reads from the distant object store after its first one.
const distantKeys = 50

// distantBudget is the disk budget of the node that reads from the distant object store. A node needs ten WAL segments.
func (b *bench) distantBudget() string { return fmt.Sprintf("%dMB", max(170, int(400*b.share))) }

// readDistant recovers a node that has too little disk for the history, and reads the past moment through it.
func (l *lasting) readDistant(ctx context.Context, d *distantStore) (found distantReads, err error) {
	args := slices.Concat(l.nodeArgs, []string{"--store", d.url, "--disk-budget", l.distantBudget()})
	n, err := l.serveHere(ctx, "distant", d.env, append(args, "--recover")...)
	if err != nil {
		return found, err
	}
	defer n.Kill9()
	n.SetArgs(append(args, n.httpArgs()...)...)
	if _, err := n.waitReadable(ctx, l.end.lsn); err != nil {
		return found, err
	}
	if err := waitIdle(ctx, n.Pid(), 2*time.Second); err != nil { // it downloads what fits
		return found, err
	}
	for range l.coldRuns() {
		err := l.inColdClone(ctx, n, l.past, "distant", func(r replica) error {
			if err := found.firstRow.add(r.firstRow(ctx)); err != nil {
				return err
			}
			requests := d.reads.Load()
			_, _, before := d.proxy.Seen()
			rate, err := r.byKey(ctx, 1, 1+distantKeys, 1)
			if err != nil {
				return err
			}
			_, _, after := d.proxy.Seen()
			found.requests = append(found.requests, float64(d.reads.Load()-requests)/distantKeys)
			found.kilobytes, found.milli = append(found.kilobytes, float64(after-before)/1e3/distantKeys), append(found.milli, 1e3/rate)
			if len(found.requests) < l.coldRuns() {
				return nil
			}
			return errors.Join(found.scan.add(r.scan(ctx)), r.verify(ctx))
		})
		if err != nil {
			return found, err
		}
	}
	return found, nil
}

// coldRuns is smaller than runs, because each repetition restarts a node.
func (b *bench) coldRuns() int { return min(b.runs, 3) }
