package main

import (
	"bytes"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"everpage/deploy/nodetest"
	"everpage/deploy/pgtest"
	"everpage/wal/pg"
)

//go:embed shop.sql
var shopSchema string

// Orders are numbered from 1. The small transaction changes the first ones, and the row with many versions follows them.
const (
	smallRows   = 1000
	rowVersions = 1000
	busyOrder   = smallRows + 1
)

// shopLoad is a pgbench script that changes the orders from :first to :last.
const shopLoad = `\set n random(:first, :last)
update orders set state = 'shipped', changed = now() where id = key(:n);
insert into events (order_id, what) values (key(:n), jsonb_build_object('step', 'shipped', 'parcel', gen_random_uuid()));
`

// shop is a primary with the shop's database and a node that follows it.
type shop struct {
	*bench
	dir     string
	primary *pgtest.Server
	node    *served
	clones  *nodetest.Clones

	start   pg.LSN // before the first change
	xid     string // of the small transaction
	shown   measured
	history measured
}

// rowsResult is what changes, row history and undo print, as far as it is used here.
type rowsResult struct {
	Rows, Versions []json.RawMessage
	Transactions   []struct{ XID json.Number }
	Tables         []struct{ Updated int }
}

// rows measures changes, row history and undo, and the first two also on a table of a tenth the size.
func (b *bench) rows(ctx context.Context) error {
	var tenth shop
	if err := b.withShop(ctx, b.shopOrders/10, func(s *shop) error { tenth = *s; return nil }); err != nil {
		return err
	}
	return b.withShop(ctx, b.shopOrders, func(s *shop) error {
		size, err := databaseSize(ctx, s.primary)
		if err != nil {
			return err
		}
		byHand, err := s.compareByHand(ctx)
		if err != nil {
			return err
		}
		tenth.shown.Name, tenth.history.Name = "a tenth of the table", "a tenth of the table"
		b.report.add("a transaction of 1,000 rows", "≤ 3 s", s.shown.Median <= 3, byHand.Median/s.shown.Median,
			fmt.Sprintf("`changes --xid` on a database of %.0f MB, with the rows read in JSON. The baseline restores the moment before, copies "+
				"the table out of both servers and compares the files. The ratio is the speedup", size/1e6), s.shown, byHand, tenth.shown)
		b.report.add("1,000 versions of a row", "≤ 2 s", s.history.Median <= 2, 0, "`row history`; each version is a transaction", s.history, tenth.history)
		if err := s.underWAL(ctx); err != nil {
			return err
		}
		return s.undo(ctx)
	})
}

// withShop makes a shop, measures its small transaction and its row's history, and calls fn.
func (b *bench) withShop(ctx context.Context, orders int, fn func(*shop) error) (err error) {
	s := &shop{bench: b, dir: filepath.Join(b.work, "rows")}
	defer func() { err = errors.Join(err, os.RemoveAll(s.dir)) }()
	if s.node, err = b.serve(ctx, filepath.Join(s.dir, "node")); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.node.Stop()) }()
	if s.clones, err = nodetest.StartClones(s.node.Node); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.clones.Close()) }()
	if s.primary, err = pgtest.Start(ctx, pgtest.Config{Dir: filepath.Join(s.dir, "primary"), Settings: nodeSettings()}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.primary.Close()) }()
	progress("rows: making %d orders", orders)
	if _, err := s.primary.Psql(ctx, "postgres", b.shopSchema, map[string]string{"orders": strconv.Itoa(orders)}); err != nil {
		return err
	}
	if err := s.node.call(ctx, nil, "attach", s.primary.URI("postgres"), "--wait"); err != nil {
		return err
	}
	if err := s.smallChanges(ctx); err != nil {
		return err
	}
	return fn(s)
}

// caughtUp waits until the node has all that the primary has written, and returns that position.
func (s *shop) caughtUp(ctx context.Context) (pg.LSN, error) {
	at, err := quiet(ctx, s.primary)
	if err == nil {
		_, err = s.node.waitReadable(ctx, at)
	}
	settle()
	return at, err
}

// update changes the totals of the orders 1 to count in one transaction, and returns its ID and duration.
func (s *shop) update(ctx context.Context, count int) (xid string, seconds float64, err error) {
	began := time.Now()
	rows, err := s.primary.SQL(ctx, "postgres",
		fmt.Sprintf("update orders set total = total + 1 from generate_series(1, %d) n where id = key(n); select pg_current_xact_id()::xid", count))
	if err != nil {
		return "", 0, err
	}
	return rows[0][0], time.Since(began).Seconds(), nil
}

func (s *shop) smallChanges(ctx context.Context) (err error) {
	if s.start, err = s.caughtUp(ctx); err != nil {
		return err
	}
	if s.xid, _, err = s.update(ctx, smallRows); err != nil {
		return err
	}
	rows, err := s.primary.SQL(ctx, "postgres", fmt.Sprintf(
		"do $$ begin for i in 1..%d loop update orders set total = total + 1 where id = key(%d); commit; end loop; end $$", rowVersions, busyOrder),
		fmt.Sprintf("select key(%d)", busyOrder))
	if err != nil {
		return err
	}
	if _, err := s.caughtUp(ctx); err != nil {
		return err
	}
	if s.shown, err = s.showSmall(ctx); err != nil {
		return err
	}
	s.history, err = s.repeat(ctx, func(r rowsResult) bool { return len(r.Versions) == rowVersions+1 },
		"row", "history", "orders", "id="+rows[0][0], "--from", s.start.String())
	return err
}

func (s *shop) showSmall(ctx context.Context) (measured, error) {
	return s.repeat(ctx, func(r rowsResult) bool { return len(r.Rows) == smallRows }, "changes", "--xid", s.xid)
}

// timed runs a command whose result must be right, and returns its duration and its largest resident set in MiB.
func (s *shop) timed(ctx context.Context, right func(rowsResult) bool, args ...string) (seconds, peak float64, err error) {
	cmd := exec.CommandContext(ctx, s.everpage, append(args, "--server", s.node.Address(), "--clones", s.clones.Dir, "-o", "json", "--quiet")...)
	cmd.Stderr = os.Stderr
	began := time.Now()
	out, err := cmd.Output()
	seconds = time.Since(began).Seconds()
	if err != nil {
		return 0, 0, fmt.Errorf("everpage %v: %w", args, err)
	}
	var r rowsResult
	if err := json.Unmarshal(out, &r); err != nil || !right(r) {
		return 0, 0, errors.Join(fmt.Errorf("everpage %v printed a wrong result: %.500s", args, out), err)
	}
	return seconds, float64(cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss) / 1024, nil
}

func (s *shop) repeat(ctx context.Context, right func(rowsResult) bool, args ...string) (m measured, err error) {
	seconds := make([]float64, s.runs)
	for i := range seconds {
		if seconds[i], _, err = s.timed(ctx, right, args...); err != nil {
			return m, err
		}
	}
	return of(args[0], "s", seconds...), nil
}

// compareByHand finds the small changes without the row commands.
func (s *shop) compareByHand(ctx context.Context) (m measured, err error) {
	dir := filepath.Join(s.dir, "by-hand")
	if err := s.primary.MakeDir(dir); err != nil {
		return m, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	began := time.Now()
	data := filepath.Join(dir, "data")
	if err := s.node.call(ctx, nil, "restore", data, "--lsn", s.start.String()); err != nil {
		return m, err
	}
	past, err := pgtest.Open(ctx, data, pgtest.Config{Dir: filepath.Join(dir, "server"), Settings: nodeSettings()})
	if err != nil {
		return m, err
	}
	defer func() { err = errors.Join(err, past.Close()) }()
	for name, server := range map[string]*pgtest.Server{"old": past, "new": s.primary} {
		if _, err := server.SQL(ctx, "postgres", fmt.Sprintf("copy (select * from orders order by id) to '%s/%s'", dir, name)); err != nil {
			return m, err
		}
	}
	comm := exec.CommandContext(ctx, "comm", "-3", "old", "new")
	comm.Dir, comm.Env = dir, []string{"LC_ALL=C"}
	out, err := comm.Output()
	if lines := bytes.Count(out, []byte("\n")); err != nil || lines != 2*busyOrder {
		return m, errors.Join(fmt.Errorf("the comparison by hand found %d lines, want %d", lines, 2*busyOrder), err)
	}
	return of("restore and comparison by hand", "s", time.Since(began).Seconds()), nil
}

// work has the primary write so many bytes of WAL, in small transactions on the orders from first on.
func (s *shop) work(ctx context.Context, first int, size int64) error {
	script := filepath.Join(s.dir, "load.pgbench")
	if err := os.WriteFile(script, []byte(shopLoad), 0o644); err != nil {
		return err
	}
	start, err := walPosition(ctx, s.primary)
	for i, at := int64(0), start; err == nil && int64(at-start) < size; i++ {
		if _, err := s.primary.Pgbench(ctx, "-n", "-c", "4", "-M", "prepared", "-t", "2500", "-f", script,
			"-D", fmt.Sprint("first=", first), "-D", fmt.Sprint("last=", s.shopOrders), "--random-seed", fmt.Sprint(s.seed+i)); err != nil {
			return err
		}
		at, err = walPosition(ctx, s.primary)
	}
	return err
}

// underWAL buries the small transaction and a DDL statement under later work, and looks for them.
func (s *shop) underWAL(ctx context.Context) error {
	ddl, err := s.primary.SQL(ctx, "postgres", "create table returns (id uuid); select pg_current_xact_id()::xid")
	if err != nil {
		return err
	}
	progress("rows: load of %d MB of WAL", s.shopWAL>>20)
	if err := s.work(ctx, 1, s.shopWAL); err != nil {
		return err
	}
	end, err := s.caughtUp(ctx)
	if err != nil {
		return err
	}
	listed, err := s.repeat(ctx, func(r rowsResult) bool {
		for _, t := range r.Transactions {
			if t.XID.String() == ddl[0][0] {
				return true
			}
		}
		return false
	}, "changes", "--from", s.start.String())
	if err != nil {
		return err
	}
	s.report.add("transactions that stand out", "≤ 2 s", listed.Median <= 2, 0, fmt.Sprintf("`changes` over %.0f MB of WAL", float64(end-s.start)/1e6), listed)
	shown, err := s.showSmall(ctx)
	if err != nil {
		return err
	}
	s.report.add("a transaction of 1,000 rows, under that WAL", "≤ 3 s", shown.Median <= 3, 0, "", shown)
	return nil
}

// undo takes back a large accident after later work on other rows, once.
func (s *shop) undo(ctx context.Context) error {
	sum := func() (string, error) { return s.primary.Value(ctx, "postgres", "select sum(total) from orders") }
	want, err := sum()
	if err != nil {
		return err
	}
	xid, accident, err := s.update(ctx, s.shopAccident)
	if err != nil {
		return err
	}
	if err := s.work(ctx, s.shopAccident+1, s.shopWAL/50); err != nil {
		return err
	}
	if _, err := s.caughtUp(ctx); err != nil {
		return err
	}
	seconds, peak, err := s.timed(ctx, func(r rowsResult) bool { return len(r.Tables) == 1 && r.Tables[0].Updated == s.shopAccident },
		"undo", "--xid", xid, "--into", s.primary.URI("postgres"), "--apply")
	if err != nil {
		return err
	}
	if got, err := sum(); err != nil || got != want {
		return errors.Join(fmt.Errorf("after the undo the totals add up to %s, want %s", got, want), err)
	}
	s.report.add(fmt.Sprintf("undo of %d rows", s.shopAccident), "≤ 6×", seconds <= 6*accident, seconds/accident,
		"`undo --apply` after later work on other rows; measured once", of("undo", "s", seconds), of("the accident", "s", accident))
	s.report.add("peak memory of that undo", "≤ 512 MiB", peak <= 512, 0, "the command's largest resident set, without the servers", of("peak", "MiB", peak))
	return nil
}
