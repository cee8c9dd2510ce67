package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/retry"
)

// mountSizes are the sizes of the part mounts.
type mountSizes struct {
	orders      int           // of the shop on which everything is measured
	largeOrders int           // of the shop on which only starts and memory are
	duration    time.Duration // of the loads
}

// mountFlags returns the sizes that the command line sets.
func mountFlags() *mountSizes {
	var m mountSizes
	flag.IntVar(&m.orders, "mount-orders", 0, "`number` of orders in the part mounts (default 2000000, which is 1 GB)")
	flag.IntVar(&m.largeOrders, "mount-large-orders", 0, "`number` of orders in its large database; -1 omits that (default 20000000)")
	flag.DurationVar(&m.duration, "mount-duration", 0, "`duration` of its loads (default 1m)")
	return &m
}

// or fills in the sizes that are not set.
func (m mountSizes) or(standard mountSizes) mountSizes {
	return mountSizes{cmp.Or(m.orders, standard.orders), cmp.Or(m.largeOrders, standard.largeOrders), cmp.Or(max(0, m.duration), standard.duration)}
}

// mountRun is a shop whose primary and replicas are made by "restore --mount".
type mountRun struct {
	*bench
	orders  int
	size    string // of the database, for the report
	dir     string
	closers []func() error

	primary  *pgtest.Server // each replacement has the same directory and port
	node     *served
	clones   *nodetest.Clones
	backrest *pgBackRest
	loads    int64   // so far
	exported float64 // bytes in the file that COPY loads
}

// mounts measures real servers on mounted directories.
//
// Starts on a mount are repeated, and those of the peers run once. Commits are not synchronous, so the first one does
// not wait for the node. The mounted and the restored primary run one after the other, so their ratios vary with the
// machine's speed. Later steps run beside the node's compaction of what each COPY has written. No network lies between
// mount and node.
func (b *bench) mounts(ctx context.Context) error {
	err := b.withMountRun(ctx, b.mount.orders, func(r *mountRun) error {
		return steps(ctx, r.firstAnswer, r.firstCommit, r.throughput)
	})
	if b.mount.largeOrders < 0 {
		return err
	}
	return errors.Join(err, b.withMountRun(ctx, b.mount.largeOrders, func(r *mountRun) error {
		return steps(ctx, r.firstAnswer, r.firstCommit)
	}))
}

// withMountRun is withShopPrimary after a backup by the node and by pgBackRest.
func (b *bench) withMountRun(ctx context.Context, orders int, fn func(*mountRun) error) error {
	return b.withShopPrimary(ctx, orders, func(r *mountRun) error {
		if err := r.backUp(ctx); err != nil {
			return err
		}
		return fn(r)
	})
}

// withShopPrimary makes a shop, calls fn, and removes all servers, mounts and files.
func (b *bench) withShopPrimary(ctx context.Context, orders int, fn func(*mountRun) error) (err error) {
	r := &mountRun{bench: b, orders: orders, dir: filepath.Join(b.work, "mounts")}
	defer func() { err = errors.Join(err, closeAll(r.closers), os.RemoveAll(r.dir)) }()
	for _, prepare := range []func(context.Context) error{r.startNode, r.makeShop} {
		if err := prepare(ctx); err != nil {
			return err
		}
	}
	return fn(r)
}

// config returns the configuration of a server. It has PostgreSQL's defaults where those of the tests differ.
func (r *mountRun) config(name string, args ...string) pgtest.Config {
	return pgtest.Config{
		Dir: filepath.Join(r.dir, name), Args: args, InitdbArgs: []string{"--data-checksums"}, ReadyTimeout: 10 * time.Minute,
		Settings: map[string]string{"fsync": "on", "shared_buffers": "128MB", "dynamic_shared_memory_type": "posix"},
	}
}

func (r *mountRun) startNode(ctx context.Context) (err error) {
	bucket := filepath.Join(r.dir, "bucket")
	if err := os.MkdirAll(bucket, 0o755); err != nil {
		return err
	}
	if r.node, err = r.serve(ctx, filepath.Join(r.dir, "node"), nil, "--store", "file://"+bucket); err != nil {
		return err
	}
	r.closers = append(r.closers, func() error { r.node.Kill9(); return nil })
	if r.clones, err = nodetest.StartClones(r.node.Node); err != nil {
		return err
	}
	r.closers = append(r.closers, r.clones.Close)
	return nil
}

// The large shop repeats its first orders under new keys, which is several times faster than generating all. At full
// size the copies of a row are 200 MB apart, so they compress no better.
const (
	orderCopies  = 40
	repeatOrders = `
alter table orders rename to first_orders;
create table orders as
select key(row_number() over ()) as id, customer, state, total, changed - make_interval(secs => copy) as changed, note, details
from generate_series(1, :copies) copy, lateral (select * from first_orders where copy > 0 offset 0) first
limit :orders;
drop table first_orders;
vacuum analyze orders;
alter table orders add primary key (id);
create index on orders (customer, changed);
`
)

// makeShop starts the primary. It fills the database without WAL.
func (r *mountRun) makeShop(ctx context.Context) (err error) {
	progress("mounts: making %d orders", r.orders)
	if r.primary, err = pgtest.Start(ctx, r.config("primary")); err != nil {
		return err
	}
	r.closers = append(r.closers, func() error { return errors.Join(r.lose(ctx, r.primary), r.primary.Close()) })
	err = r.reconfigure(ctx, "set wal_level = minimal", "set max_wal_senders = 0", "set fsync = off", "set full_page_writes = off",
		"set autovacuum = off", "set maintenance_work_mem = '2GB'")
	if err != nil {
		return err
	}
	generated := r.orders
	if r.orders > r.mount.orders {
		generated = r.orders/orderCopies + 1
	}
	if _, err := r.primary.Psql(ctx, "postgres", r.shopLoad.schema, map[string]string{"orders": strconv.Itoa(generated)}); err != nil {
		return err
	}
	if generated < r.orders {
		vars := map[string]string{"orders": strconv.Itoa(r.orders), "copies": strconv.Itoa(orderCopies)}
		if _, err := r.primary.Psql(ctx, "postgres", repeatOrders, vars); err != nil {
			return err
		}
	}
	bytes, err := databaseSize(ctx, r.primary)
	if err != nil {
		return err
	}
	r.size = number(bytes/1e9) + " GB"
	return r.reconfigure(ctx, "reset all", "set archive_mode = on", "set archive_command = 'true'") // until pgBackRest starts
}

// reconfigure restarts the primary after some ALTER SYSTEM commands.
func (r *mountRun) reconfigure(ctx context.Context, changes ...string) error {
	for _, change := range changes {
		if _, err := r.primary.SQL(ctx, "postgres", "alter system "+change); err != nil {
			return err
		}
	}
	return r.primary.Restart(ctx)
}

// steadyRate is the number of transactions per second of the loads that are limited.
const steadyRate = "500"

// backUp gives pgBackRest and the node their first backups, and some WAL after those.
func (r *mountRun) backUp(ctx context.Context) error {
	progress("mounts: backing up %s", r.size)
	binary, err := r.fetchBackrest(ctx)
	if err != nil {
		return err
	}
	r.backrest = &pgBackRest{binary: binary, dir: filepath.Join(r.dir, "backrest"), primary: r.primary}
	if err := r.backrest.start(ctx); err != nil {
		return err
	}
	if err := r.node.call(ctx, nil, "attach", r.primary.URI("postgres"), "--wait"); err != nil {
		return err
	}
	if err := r.node.call(ctx, nil, "backup", "now"); err != nil {
		return err
	}
	if _, err := r.runLoad(ctx, r.mount.duration/6, "-R", steadyRate); err != nil {
		return err
	}
	return r.rest(ctx)
}

// runLoad runs the shop's load on the primary, and returns its transactions per second.
func (r *mountRun) runLoad(ctx context.Context, d time.Duration, args ...string) (float64, error) {
	return r.runScript(ctx, r.shopLoad.load, d, args...)
}

func (r *mountRun) runScript(ctx context.Context, text string, d time.Duration, args ...string) (float64, error) {
	script := filepath.Join(r.dir, "shop.pgbench")
	if err := os.WriteFile(script, []byte(text), 0o644); err != nil {
		return 0, err
	}
	r.loads++
	out, err := r.primary.Pgbench(ctx, append(args, "-n", "-M", "prepared", "-c", fmt.Sprint(loadClients), "-T", fmt.Sprint(max(1, int(d.Seconds()))),
		"-f", script, "-D", fmt.Sprint("orders=", r.orders), "--random-seed", fmt.Sprint(r.seed+r.loads))...)
	if err != nil {
		return 0, err
	}
	return rateIn(out)
}

// followed waits until the node has flushed all that the primary has written.
func (r *mountRun) followed(ctx context.Context) error {
	at, err := r.primary.CurrentLSN(ctx)
	if err != nil {
		return err
	}
	return r.primary.WaitTrue(ctx, fmt.Sprintf("select exists (select from pg_stat_replication where application_name = 'node1' and flush_lsn >= '%s')", at))
}

// rest waits until earlier work no longer disturbs a measurement.
func (r *mountRun) rest(ctx context.Context) error {
	if _, err := r.primary.SQL(ctx, "postgres", "checkpoint"); err != nil {
		return err
	}
	if r.backrest != nil {
		if _, err := r.backrest.size(ctx); err != nil {
			return err
		}
	}
	if err := r.followed(ctx); err != nil {
		return err
	}
	defer settle()
	return waitIdle(ctx, r.node.Pid(), time.Second)
}

// lose stops a server without a checkpoint, and deletes its directory. It also works after ctx has ended.
func (r *mountRun) lose(ctx context.Context, s *pgtest.Server) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Minute)
	defer cancel()
	if s.Running() {
		if err := s.Stop(ctx, pgtest.Immediate); err != nil {
			return err
		}
	}
	if _, err := os.Stat(overlayOf(s)); err == nil {
		if _, err := r.restore(ctx, s, "--unmount", "--force"); err != nil {
			return err
		}
	}
	return errors.Join(os.RemoveAll(s.DataDir()), os.RemoveAll(overlayOf(s)))
}

func overlayOf(s *pgtest.Server) string { return s.DataDir() + ".everpage" }

// withEmptyServer calls fn with a server that has no data directory yet.
func (r *mountRun) withEmptyServer(ctx context.Context, cfg pgtest.Config, fn func(*pgtest.Server) error) (err error) {
	s, err := pgtest.Init(ctx, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.lose(ctx, s), s.Close()) }()
	if err := r.lose(ctx, s); err != nil {
		return err
	}
	return fn(s)
}

type restoredDirectory struct{ State, Problem string }

// restore runs that command on a server's directory, as the account of the supervisor.
func (r *mountRun) restore(ctx context.Context, s *pgtest.Server, args ...string) (dir restoredDirectory, err error) {
	args = append([]string{"restore", s.DataDir(), "--clones", r.clones.Dir, "--server", r.node.Address(), "-o", "json", "--quiet"}, args...)
	cmd := exec.CommandContext(ctx, r.node.binary, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: r.clones.Account}
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return dir, fmt.Errorf("everpage %v: %w", args, err)
	}
	err = json.Unmarshal(out, &dir)
	return dir, err
}

// startMounted mounts the directory of a server and starts it.
func (r *mountRun) startMounted(ctx context.Context, s *pgtest.Server, args ...string) error {
	if _, err := r.restore(ctx, s, append(args, "--mount")...); err != nil {
		return err
	}
	return s.StartAgain(ctx)
}

// awaitComplete waits until the primary's mount has all pages.
func (r *mountRun) awaitComplete(ctx context.Context) error {
	for {
		dir, err := r.restore(ctx, r.primary, "--remount")
		if err != nil {
			return err
		}
		if dir.State == "complete" {
			return nil
		}
		if dir.State != "dependent" || dir.Problem != "" {
			return fmt.Errorf("the directory is %s: %s", dir.State, dir.Problem)
		}
		if err := retry.Sleep(ctx, 500*time.Millisecond); err != nil {
			return err
		}
	}
}

// mountProcess returns the process ID of the only mount.
func (r *mountRun) mountProcess() (int, error) {
	entries, _ := filepath.Glob(filepath.Join(r.clones.Dir, "restore-*")) // the pattern is valid
	if len(entries) != 1 {
		return 0, fmt.Errorf("expected one mount, found %q", entries)
	}
	pid, _, err := r.clones.Processes(filepath.Base(entries[0]))
	return pid, err
}

// addMemory reports the largest resident set that the only mount has had.
func (r *mountRun) addMemory(when string, details ...measured) error {
	pid, err := r.mountProcess()
	if err != nil {
		return err
	}
	kib, err := procValue(fmt.Sprintf("/proc/%d/status", pid), "VmHWM:")
	if err != nil {
		return err
	}
	r.report.add("peak memory of the mount: "+r.size+", "+when, "≤ 256 MiB", kib <= 256<<10, "", of("peak", "MiB", kib/1024), details...)
	return nil
}

// secondsToAnswer runs a statement, checks its result, and returns the time since began.
func secondsToAnswer(ctx context.Context, began time.Time, s *pgtest.Server, statement, want string) (float64, error) {
	got, err := s.Value(ctx, "postgres", statement)
	if err != nil {
		return 0, err
	}
	if got != want {
		return 0, fmt.Errorf("%s: got %s, want %s", statement, got, want)
	}
	return time.Since(began).Seconds(), nil
}
