package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/disk"
)

// clones measures how soon a clone answers, and what its mount costs. Beside it is the same server on a plain directory, which the same supervisor starts.
func (b *bench) clones(ctx context.Context) error {
	small := b.cloneScale / 10
	return b.clonesOfEach(ctx, b.cloneScale, cloneSource{small, 0}, cloneSource{b.cloneScale, 0}, cloneSource{small, b.cloneRelations})
}

// largeClones runs the same measurements on one large database, and adds reads of pages that are not in memory.
func (b *bench) largeClones(ctx context.Context) error {
	b.measureUncached = true
	defer func() { b.measureUncached = false }()
	return b.clonesOfEach(ctx, b.largeScale, cloneSource{b.largeScale, 0})
}

// cloneSource describes a database to clone: its pgbench scale and the number of additional empty tables.
type cloneSource struct{ scale, relations int }

func (b *bench) clonesOfEach(ctx context.Context, largestScale int, all ...cloneSource) error {
	// The copy that is compared with, the source, and the pages that the clone keeps.
	const databases, bytesPerScale = 3, 16 << 20
	free, err := disk.Free(os.TempDir())
	if err != nil {
		return err
	}
	if need := uint64(databases * bytesPerScale * largestScale); free < need {
		return fmt.Errorf("%s has %d GB free, but clones of this size need %d GB: free some space or use a smaller scale", os.TempDir(), free>>30, need>>30)
	}
	for _, size := range all {
		if err := b.clonesOf(ctx, size.scale, size.relations); err != nil {
			return err
		}
	}
	return nil
}

// rowsPerScale is how many accounts pgbench makes for a unit of its scale.
const rowsPerScale = 100_000

func (b *bench) clonesOf(ctx context.Context, scale, relations int) (err error) {
	// A clone has its source's max_locks_per_transaction. More than the default would make both starts longer, and so their ratio better.
	s, err := pgtest.Start(ctx, pgtest.Config{Settings: nodeSettings()})
	if err != nil {
		return err
	}
	closeSource := sync.OnceValue(s.Close)
	defer func() { err = errors.Join(err, closeSource()) }()
	if _, err := s.Pgbench(ctx, "-i", "-q", "-s", fmt.Sprint(scale), "postgres"); err != nil {
		return err
	}
	if _, err := s.SQL(ctx, "postgres", "create role asker login password 'secret'"); err != nil {
		return err
	}
	for made := 0; made < relations; made += 1000 {
		if _, err := s.SQL(ctx, "postgres", fmt.Sprintf("do $$ begin for i in %d..%d loop execute 'create table r' || i || ' (a int)'; end loop; end $$", made+1, made+1000)); err != nil {
			return err
		}
	}
	n, err := nodetest.Start(ctx, nodetest.Config{Binary: b.everpage, Data: filepath.Join(b.work, fmt.Sprintf("clones-%d-%d", scale, relations))})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, n.Stop()) }()
	if r := n.Run(ctx, "attach", s.URI("postgres"), "--wait", "--quiet"); r.Code != 0 {
		return errors.New(r.Stderr)
	}
	bytes, err := sqlNumber(ctx, s, "select pg_database_size('postgres')")
	if err != nil {
		return err
	}
	clones, err := nodetest.StartClones(n)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, clones.Close()) }()
	random := rand.New(rand.NewPCG(uint64(b.seed), 0))
	answer := func(start func() (clone.State, error)) (float64, error) {
		settle()
		began := time.Now()
		c, err := start()
		if err != nil {
			return 0, err
		}
		_, err = pgtest.Query(ctx, c.URI, fmt.Sprintf("select abalance from pgbench_accounts where aid = %d", 1+random.IntN(scale*rowsPerScale)))
		return time.Since(began).Seconds(), err
	}
	run := func(args ...string) error {
		if r := n.Run(ctx, append(args, "--clones", clones.Dir)...); r.Code != 0 {
			return errors.New(r.Stderr)
		}
		return nil
	}
	what := fmt.Sprintf("a database of %.0f MB", bytes/1e6)
	if relations > 0 {
		what += fmt.Sprintf(" with %d tables", relations)
	} else if err := b.askedBySQL(ctx, s, clones, what); err != nil {
		return err
	}
	if err := closeSource(); err != nil { // its files make room for others
		return err
	}
	if _, err := clones.Create(ctx, "plain", "--copy"); err != nil {
		return err
	}
	var ours, plain []float64
	starts := 7 * b.runs // they are short, and differ much
	for i := range starts {
		if err := run("clone", "stop", "plain"); err != nil {
			return err
		}
		name := fmt.Sprintf("run%d", i)
		t, err := answer(func() (clone.State, error) { return clones.Create(ctx, name) })
		if err != nil {
			return err
		}
		ours = append(ours, t)
		if i < starts-1 { // the last one stays
			if err := run("clone", "rm", name); err != nil {
				return err
			}
		}
		t, err = answer(func() (c clone.State, err error) {
			return c, n.JSON(ctx, &c, "clone", "start", "plain", "--clones", clones.Dir)
		})
		if err != nil {
			return err
		}
		plain = append(plain, t)
	}
	we, peer := of("clone", "s", ours...), of("server start on a plain directory", "s", plain...)
	b.report.compare("first row of a clone: "+what, "≤ 0.25 s", we.Median <= 0.25,
		"from clone create to the result of one random primary key lookup in the largest table. Node and supervisor are already running, and no caches are dropped", we, peer)
	if relations > 0 {
		return nil
	}
	if err := b.clonesUnderLoad(ctx, what, bytes/1e6, filepath.Join(clones.Dir, fmt.Sprintf("run%d", starts-1), "mount"), filepath.Join(clones.Dir, "plain", "data")); err != nil {
		return err
	}
	if scale != b.cloneScale/10 {
		return nil
	}
	return b.manyClones(ctx, clones, what)
}

// askedBySQL measures how soon an ordinary client that names a moment has a row, as the first one there and as a later one.
func (b *bench) askedBySQL(ctx context.Context, s *pgtest.Server, clones *nodetest.Clones, what string) error {
	port, err := pgtest.HoldPort("127.0.0.1")
	if err != nil {
		return err
	}
	defer port.Release()
	address := fmt.Sprintf("127.0.0.1:%d", port.Number)
	stop, err := clones.ServeSQL(address)
	if err != nil {
		return err
	}
	var first, next, created []float64
	ask := func(lsn string) (float64, error) {
		began := time.Now()
		c, err := pgx.Connect(ctx, fmt.Sprintf("postgresql://asker:secret@%s/postgres@%s", address, url.PathEscape(lsn)))
		if err != nil {
			return 0, err
		}
		defer c.Close(ctx)
		_, err = c.Exec(ctx, "select 1")
		return time.Since(began).Seconds() * 1000, err
	}
	newMoment := func() (string, error) {
		defer settle()
		if _, err := s.SQL(ctx, "postgres", "set synchronous_commit = local", "update pgbench_branches set bbalance = 0 where bid = 1"); err != nil {
			return "", err
		}
		return s.FlushedLSN(ctx)
	}
	measure := func() error {
		for run := range b.runs {
			lsn, err := newMoment()
			if err != nil {
				return err
			}
			began := time.Now()
			c, err := clones.Create(ctx, fmt.Sprintf("beside%d", run), "--lsn", lsn)
			if err == nil {
				_, err = pgtest.Query(ctx, c.URI, "select 1")
			}
			if err != nil {
				return err
			}
			created = append(created, time.Since(began).Seconds()*1000)
			if lsn, err = newMoment(); err != nil {
				return err
			}
			for i := range 6 {
				t, err := ask(lsn)
				if err != nil {
					return err
				}
				if i == 0 {
					first = append(first, t)
				} else {
					next = append(next, t)
				}
			}
		}
		return nil
	}
	if err := errors.Join(measure(), stop()); err != nil {
		return err
	}
	we, peer := of("everpage sql", "ms", first...), of("clone create and a query", "ms", created...)
	b.report.add("first connection through everpage sql: "+what, "≤ 50 ms more", we.Median <= peer.Median+50, "", we, peer)
	later := of("clone", "ms", next...)
	b.report.add("later connections through everpage sql: "+what, "≤ 20 ms", later.Median <= 20, "", later)
	return nil
}

// manyClones makes fifty clones that nobody uses.
func (b *bench) manyClones(ctx context.Context, clones *nodetest.Clones, what string) error {
	const many = 50
	before, err := availableMB()
	if err != nil {
		return err
	}
	var starts []float64
	for i := range many {
		began := time.Now()
		if _, err := clones.Create(ctx, fmt.Sprintf("many%d", i)); err != nil {
			return err
		}
		if i >= many-b.runs {
			starts = append(starts, time.Since(began).Seconds())
		}
	}
	after, err := availableMB()
	if err != nil {
		return err
	}
	b.report.add(fmt.Sprintf("%d clones at once: %s", many, what), "", true, "start time of the last clones, and the decrease in available memory per clone",
		of("start", "s", starts...), of("memory per clone", "MB", (before-after)/many))
	return nil
}

// availableMB is the memory that programs could still take.
func availableMB() (float64, error) {
	kib, err := procValue("/proc/meminfo", "MemAvailable:")
	return kib / 1024, err
}

// eachRelation calls fn for the files of a data directory's relations that are not empty.
func eachRelation(pgdata string, fn func(fd, size int) error) error {
	files, err := filepath.Glob(filepath.Join(pgdata, "base", "*", "[0-9]*"))
	for _, name := range files {
		f, err := os.Open(name)
		if err != nil {
			return err
		}
		info, err := f.Stat()
		if err == nil && info.Size() > 0 {
			err = fn(int(f.Fd()), int(info.Size()))
		}
		if err := errors.Join(err, f.Close()); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return err
}

// whileCached runs fn while a data directory's relations are locked in memory. Reading them is not enough: some virtual machines keep only a few GB of page cache.
func whileCached(pgdata string, fn func() error) error {
	var mapped [][]byte
	err := eachRelation(pgdata, func(fd, size int) error {
		b, err := unix.Mmap(fd, 0, size, unix.PROT_READ, unix.MAP_SHARED)
		if err != nil {
			return err
		}
		mapped = append(mapped, b)
		if err := errors.Join(unix.Madvise(b, unix.MADV_SEQUENTIAL), unix.Mlock(b)); err != nil {
			return fmt.Errorf("it can't be locked in memory (ulimit -l): %w", err)
		}
		return nil
	})
	if err == nil {
		err = fn()
	}
	for _, b := range mapped {
		err = errors.Join(err, unix.Munmap(b))
	}
	return err
}

var tps = regexp.MustCompile(`tps = ([0-9.]+)`)

// pgbench runs two clients, and appends their transactions a second.
func (b *bench) pgbench(ctx context.Context, s *pgtest.Server, script string, rates *[]float64) error {
	out, err := s.Pgbench(ctx, "-b", script, "-n", "-c", "2", "-T", fmt.Sprint(b.readSeconds), "postgres")
	if err != nil {
		return err
	}
	rate, err := rateIn(out)
	*rates = append(*rates, rate)
	return err
}

// rateIn returns the transactions a second that pgbench has printed.
func rateIn(output string) (float64, error) {
	m := tps.FindStringSubmatch(output)
	if m == nil {
		return 0, fmt.Errorf("pgbench has printed no rate: %s", output)
	}
	return strconv.ParseFloat(m[1], 64)
}

// clonesUnderLoad runs pgbench on the data directories of a mounted clone and of the plain one, in turns. Only one of them is in memory at a time.
func (b *bench) clonesUnderLoad(ctx context.Context, what string, databaseMB float64, mounted, plain string) error {
	if memory, err := availableMB(); err != nil {
		return err
	} else if databaseMB > 0.8*memory {
		return fmt.Errorf("%s does not fit into %.0f MB of available memory: use a smaller scale", what, memory)
	}
	var reads, writes, uncached [2][]float64
	for range b.runs {
		for i, dir := range []string{mounted, plain} {
			s, err := pgtest.Of(ctx, pgtest.DefaultMajor, filepath.Join(dir, "..", "socket"), 5432)
			if err != nil {
				return err
			}
			if err := whileCached(dir, func() error {
				settle()
				return errors.Join(b.pgbench(ctx, s, "select-only", &reads[i]), b.pgbench(ctx, s, "tpcb-like", &writes[i]))
			}); err != nil {
				return err
			}
			if _, err := s.SQL(ctx, "postgres", "checkpoint"); err != nil { // else it writes during the other one's turn
				return err
			}
			if err := uncache(filepath.Join(dir, "base")); err != nil {
				return err
			}
			if b.measureUncached { // a small database would be in memory again at once
				if err := b.pgbench(ctx, s, "select-only", &uncached[i]); err != nil {
					return err
				}
			}
		}
	}
	report := func(load, reach string, least float64, note string, rates [2][]float64) {
		we, peer := of("clone", "tps", rates[0]...), of("plain directory", "tps", rates[1]...)
		b.report.compare("pgbench on a clone, "+load+": "+what, reach, we.Median >= least*peer.Median, note, we, peer)
	}
	const locked = "the two servers run alternately, each with its relations locked in memory"
	report("reads by key, warm", "≥ 0.9×", 0.9, locked, reads)
	report("TPC-B", "≥ 0.8×", 0.8, locked, writes)
	if b.measureUncached {
		report("reads by key, not in memory", "", 0, "the clone has every page in its disk cache", uncached)
	}
	return nil
}
