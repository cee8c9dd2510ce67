package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"everpage/deploy/test/pgtest"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// plan describes a lasting load. It consists of rounds that each begin with a checkpoint and have a fixed number of
// transactions, so that the WAL and its share of page images do not depend on the speed of the machine or of the node.
//
// CPU time and bytes count from the end of the first backup until the last upload is done and the node is idle. A step
// that fails or gets a wrong answer fails the part, but the other steps are still measured and stored.
type plan struct {
	workload
	tableRows    int // of the main table
	rounds       int
	transactions int  // in each round
	rate         int  // upper limit of transactions per second; 0: none
	keys         int  // number of reads by key
	laterKeys    int  // number of further reads by key, in the same server
	buffers      int  // shared_buffers of the primary and the standby, in MB
	peers        bool // a standby and pgBackRest follow the primary, too
	nodeArgs     []string
}

// times returns the plan for a multiple of the data, the transactions and the memory.
func (p plan) times(factor float64) plan {
	for _, n := range []*int{&p.tableRows, &p.transactions, &p.buffers} {
		*n = max(loadClients, int(float64(*n)*factor))
	}
	return p
}

const loadClients = 4

// lasting is a primary under a lasting load, and everything that follows it.
type lasting struct {
	*bench
	plan
	dir     string
	closers []func() error

	primary  *pgtest.Server
	node     *served
	standby  *pgtest.Server // nil without peers
	backrest *pgBackRest    // nil without peers

	database  float64         // bytes before the load
	trims     map[pg.LSN]bool // the starts of the local history that were seen after the rounds
	past, end moment          // after three fifths of the rounds, and after the last one
}

// moment is an LSN with the primary's answers at that LSN.
type moment struct {
	lsn    pg.LSN
	bytes  float64 // of the main table, with TOAST
	scan   string
	keys   []int64 // random row numbers
	hashes []int64 // of those rows
	later  int     // how many of them are read last
	digest string  // of all tables; only the past moment has it
	wal    float64 // bytes since the first backup; only the past moment has it
}

// bucket is the directory of the node's object store. It lies where an S3 server in the directory s3 has this bucket.
func (l *lasting) bucket() string {
	return filepath.Join(l.dir, "s3", "data", bucketName, bucketPrefix)
}

const bucketName, bucketPrefix = "bench", "cluster"

// withLasting prepares a load, calls fn, and removes all servers and files.
func (b *bench) withLasting(ctx context.Context, p plan, fn func(*lasting) error) (err error) {
	l := &lasting{bench: b, plan: p, trims: map[pg.LSN]bool{}, dir: filepath.Join(b.work, "lasting")}
	defer func() { err = errors.Join(err, closeAll(l.closers), os.RemoveAll(l.dir)) }()
	if err := l.prepare(ctx); err != nil {
		return err
	}
	return fn(l)
}

// closeAll calls all closers, the last one first.
func closeAll(closers []func() error) (err error) {
	for _, closer := range slices.Backward(closers) {
		err = errors.Join(err, closer())
	}
	return err
}

func (l *lasting) settings() map[string]string {
	return map[string]string{"shared_buffers": fmt.Sprintf("%dMB", l.buffers), "max_wal_size": "8GB", "checkpoint_timeout": "1d"}
}

func (l *lasting) prepare(ctx context.Context) (err error) {
	if err := os.MkdirAll(l.bucket(), 0o755); err != nil {
		return err
	}
	settings := l.settings()
	if l.peers {
		binary, err := l.fetchBackrest(ctx)
		if err != nil {
			return err
		}
		l.backrest = &pgBackRest{binary: binary, dir: filepath.Join(l.dir, "backrest")}
		settings["archive_mode"], settings["archive_command"] = "on", "true" // until pgBackRest starts
	}
	l.primary, err = pgtest.Start(ctx, pgtest.Config{Dir: filepath.Join(l.dir, "primary"), Settings: settings, InitdbArgs: []string{"--data-checksums"}})
	if err != nil {
		return err
	}
	l.closers = append(l.closers, l.primary.Close)
	progress("making %d %s", l.tableRows, l.table)
	if _, err := l.primary.Psql(ctx, "postgres", l.schema, map[string]string{l.table: strconv.Itoa(l.tableRows)}); err != nil {
		return err
	}
	if l.database, err = databaseSize(ctx, l.primary); err != nil {
		return err
	}
	progress("attaching to a database of %.0f MB", l.database/1e6)
	if l.peers {
		if err := l.preparePeers(ctx); err != nil {
			return err
		}
	}
	args := append([]string{"--store", "file://" + l.bucket()}, l.nodeArgs...)
	if l.node, err = l.serveHere(ctx, "node", nil, args...); err != nil {
		return err
	}
	return l.node.call(ctx, nil, "attach", l.primary.URI("postgres"), "--wait")
}

func (l *lasting) preparePeers(ctx context.Context) (err error) {
	l.backrest.primary = l.primary
	if err := l.backrest.start(ctx); err != nil {
		return err
	}
	if _, err := l.primary.SQL(ctx, "postgres", "select pg_create_physical_replication_slot('standby', true)"); err != nil {
		return err
	}
	l.standby, err = l.primary.Standby(ctx, "standby", pgtest.Config{Dir: filepath.Join(l.dir, "standby"), Settings: pgtest.Merge(l.settings(),
		map[string]string{"fsync": "on", "checkpoint_timeout": "1min", "primary_slot_name": "standby"})})
	if err != nil {
		return err
	}
	l.closers = append(l.closers, l.standby.Close)
	return nil
}

// serveHere starts a node that is killed when the run ends.
func (l *lasting) serveHere(ctx context.Context, name string, env []string, args ...string) (*served, error) {
	n, err := l.serve(ctx, filepath.Join(l.dir, name), env, args...)
	if err == nil {
		l.closers = append(l.closers, func() error { n.Kill9(); return nil })
	}
	return n, err
}

// costs are counters of the node and its peers, or their increase.
type costs struct {
	wal, kept, uploaded, store, archive float64 // bytes; archive is pgBackRest's repository
	node, standby, archiving            usage
}

func (c costs) minus(d costs) costs {
	return costs{c.wal - d.wal, c.kept - d.kept, c.uploaded - d.uploaded, c.store - d.store, c.archive - d.archive,
		c.node.minus(d.node), c.standby.minus(d.standby), c.archiving.minus(d.archiving)}
}

// drain stops autovacuum, lets all followers finish the work that the WAL so far causes, and reads the counters.
func (l *lasting) drain(ctx context.Context) (c costs, err error) {
	at, err := quiet(ctx, l.primary)
	if err != nil {
		return c, err
	}
	c.wal = float64(at)
	if l.peers {
		if c.archive, err = l.backrest.size(ctx); err != nil {
			return c, err
		}
		if c.archiving, err = l.backrest.archiving(ctx); err != nil {
			return c, err
		}
		if err := l.standby.WaitReplayed(ctx, at.String()); err != nil {
			return c, err
		}
		if _, err := l.standby.SQL(ctx, "postgres", "checkpoint"); err != nil {
			return c, err
		}
		if c.standby, err = usageOf(l.standby.Pid()); err != nil {
			return c, err
		}
	}
	if _, err := l.node.waitReadable(ctx, at); err != nil {
		return c, err
	}
	if err := l.node.call(ctx, nil, "backup", "now"); err != nil {
		return c, err
	}
	if err := waitIdle(ctx, l.node.Pid(), 4*time.Second); err != nil {
		return c, err
	}
	st, err := l.node.waitReadable(ctx, at)
	if err != nil {
		return c, err
	}
	backups, err := l.node.Backups(ctx)
	if err != nil {
		return c, err
	}
	if len(st.Nodes) != 1 || len(backups.Branches) != 1 || backups.Branches[0].Newest < at || backups.Error != "" {
		return c, fmt.Errorf("expected one node and a backup of one branch up to %s, got %+v and %+v", at, st.Nodes, backups)
	}
	c.store, c.kept, c.uploaded = float64(st.Nodes[0].StoreBytes), float64(backups.Branches[0].Bytes), float64(backups.Uploaded)
	c.node, err = usageOf(l.node.Pid())
	return c, err
}

// outcome is what a load has cost.
type outcome struct {
	costs
	base     costs // the counters before the load
	took     time.Duration
	rounds   int
	nodeDisk []float64 // bytes of the node's directory, every second of the load
	idleDisk float64   // the same once the node is idle
}

// run runs the load and records the two moments.
func (l *lasting) run(ctx context.Context) (o outcome, err error) {
	if o.base, err = l.drain(ctx); err != nil {
		return o, fmt.Errorf("first backup: %w", err)
	}
	defer l.node.profile(ctx, "load")()
	stopSampling := repeat(func() {
		o.nodeDisk = append(o.nodeDisk, float64(disk.Used(l.node.Data())))
		time.Sleep(time.Second)
	})
	began := time.Now()
	rounds, err := l.runRounds(ctx, pg.LSN(o.base.wal))
	stopSampling()
	if o.rounds, o.took = rounds, time.Since(began).Round(time.Second); err != nil {
		return o, err
	}
	progress("waiting for the last upload and compactions")
	after, err := l.drain(ctx)
	if err != nil {
		return o, err
	}
	o.costs = after.minus(o.base)
	o.idleDisk = float64(disk.Used(l.node.Data()))
	if l.peers {
		err = l.standby.Stop(ctx, pgtest.Fast)
	}
	return o, err
}

func (l *lasting) runRounds(ctx context.Context, start pg.LSN) (round int, err error) {
	script, rows := filepath.Join(l.dir, "load.pgbench"), strconv.Itoa(l.tableRows)
	if err := os.WriteFile(script, []byte(l.workload.load), 0o644); err != nil {
		return 0, err
	}
	if _, err := l.primary.SQL(ctx, "postgres", "alter system reset autovacuum", "select pg_reload_conf()"); err != nil {
		return 0, err
	}
	args := []string{"-n", "-M", "prepared", "-c", strconv.Itoa(loadClients), "-t", strconv.Itoa(l.transactions / loadClients), "-f", script, "-D", l.table + "=" + rows}
	if l.rate > 0 {
		args = append(args, "-R", strconv.Itoa(l.rate))
	}
	for at := start; round < l.rounds; {
		round++
		vars := map[string]string{l.table: rows, "round": strconv.Itoa(round), "file": filepath.Join(l.dir, "primary", "batch.tsv")}
		if _, err := l.primary.Psql(ctx, "postgres", "checkpoint;\n"+l.batch, vars); err != nil {
			return round, err
		}
		if _, err := l.primary.Pgbench(ctx, append(args, "--random-seed", fmt.Sprint(l.seed+int64(round)))...); err != nil {
			return round, err
		}
		// The node may lag by one round. Any more WAL would fill the primary's disk.
		st, err := l.node.waitReadable(ctx, at)
		if err != nil {
			return round, err
		}
		if from := pg.LSN(st.Nodes[0].LocalHistory.Start); from > start {
			l.trims[from] = true
		}
		if round == l.rounds*3/5 {
			if l.past, err = l.record(ctx); err != nil {
				return round, err
			}
			l.past.wal = float64(l.past.lsn - start)
			if l.past.digest, err = digest(ctx, l.primary); err != nil {
				return round, err
			}
		}
		if at, err = walPosition(ctx, l.primary); err != nil {
			return round, err
		}
		progress("round %d: %.0f MB of WAL so far", round, float64(at-start)/1e6)
	}
	l.end, err = l.record(ctx)
	return round, err
}

// record asks the primary, on which no transaction is running, for the answers that copies of this moment must give.
func (l *lasting) record(ctx context.Context) (m moment, err error) {
	if m.lsn, err = l.primary.Position(ctx); err != nil {
		return m, err
	}
	if m.bytes, err = sqlNumber(ctx, l.primary, fmt.Sprintf("select pg_table_size('%s')", l.table)); err != nil {
		return m, err
	}
	if m.scan, err = l.primary.Value(ctx, "postgres", l.scanQuery()); err != nil {
		return m, err
	}
	random := rand.New(rand.NewPCG(uint64(l.seed), uint64(m.lsn)))
	m.later = l.laterKeys
	for range l.keys + l.laterKeys {
		m.keys = append(m.keys, 1+random.Int64N(int64(l.tableRows)))
	}
	m.hashes, err = l.readKeys(ctx, l.primary, m.keys, keyClients)
	return m, err
}

// repeat calls fn again and again in the background. stop waits for the end of the current call.
func repeat(fn func()) (stop func()) {
	stopping, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for {
			fn()
			select {
			case <-stopping:
				return
			default:
			}
		}
	}()
	return func() { close(stopping); <-done }
}
