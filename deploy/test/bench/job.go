package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// jobResult is the measurements of one runaway job.
type jobResult struct{ find, findAgain, undo, peak, byHand measured }

// job measures how a job of many one-row transactions is found and undone, at two sizes.
func (b *bench) job(ctx context.Context) error {
	measure := func(count int) (r jobResult, err error) {
		err = b.withShop(ctx, 40*b.jobTransactions, func(s *shop) error { return s.measureJob(ctx, count, &r) })
		return r, err
	}
	n := b.jobTransactions
	r, err := measure(n)
	if err != nil {
		return err
	}
	b.report.add(fmt.Sprintf("finding %d transactions among %d, first run", n, 10*n), "≤ 2 s", r.find.Median <= 2,
		fmt.Sprintf("`changes` without arguments, after a restart with empty caches. Each transaction deletes one of %d orders", 40*n), r.find, r.findAgain)
	b.report.compare("undoing them", "≤ 30 s", r.undo.Median <= 30, "one run of the command that `changes` printed, with "+
		"`--apply`, verified by checksums of all rows. The baseline is told the moment, runs `everpage restore`, and inserts the missing rows. "+
		"Its time grows with the database, and it loses the updates that those rows got during the job", r.undo, r.byHand)
	b.report.add("peak memory of that undo", "≤ 512 MiB", r.peak.Median <= 512, "the command's largest resident set, without the clones and servers", r.peak)
	ten, err := measure(10 * n)
	if err != nil {
		return err
	}
	b.report.compare("finding ten times as many", "≤ 2 s", ten.find.Median <= 2, "among ten times as many others",
		ten.find, of("a tenth", "s", r.find.Median), ten.findAgain)
	b.report.compare("undoing ten times as many", "≤ 12×", ten.undo.Median <= 12*r.undo.Median, "",
		ten.undo, of("a tenth", "s", r.undo.Median), ten.byHand, ten.peak)
	return nil
}

// runJob deletes orders all over the table, one after every ten transactions of the load. An unlogged table, which no
// node sees, keeps them for the verification.
func (s *shop) runJob(ctx context.Context, count int) error {
	const clients = 4
	progress("job: %d transactions among %d", count, 10*count)
	script := filepath.Join(s.dir, "job.pgbench")
	job := fmt.Sprintf("with d as (delete from orders where id = (select key(nextval('job') * %d)) returning *) insert into deleted table d;\n", s.orders/count)
	if err := os.WriteFile(script, []byte(strings.Repeat(s.shopLoad.load+"\n", 10)+job), 0o644); err != nil {
		return err
	}
	_, err := s.primary.Pgbench(ctx, "-n", "-M", "prepared", "-c", fmt.Sprint(clients), "-t", fmt.Sprint(count/clients), "-f", script,
		"-D", fmt.Sprint("orders=", s.orders), "--random-seed", fmt.Sprint(s.seed))
	return err
}

func (s *shop) measureJob(ctx context.Context, count int, r *jobResult) error {
	if _, err := s.primary.SQL(ctx, "postgres", "create sequence job; create unlogged table deleted (like orders)"); err != nil {
		return err
	}
	var start pg.LSN
	if err := errors.Join(s.runLoad(ctx, func(at pg.LSN) bool { start = at; return s.rounds == 1 }), s.runJob(ctx, count),
		s.runLoad(ctx, func(pg.LSN) bool { return s.rounds == 2 })); err != nil {
		return err
	}
	checksum := func(orders string) (string, error) {
		return s.primary.Value(ctx, "postgres", "select (count(*), sum(hash_record_extended(o, 0)), (select sum(hash_record_extended(e, 0)) from events e)) from ("+orders+") o")
	}
	want, err := checksum("table orders union all table deleted")
	if err != nil {
		return err
	}
	var command string
	r.find, r.findAgain, err = s.askCold(ctx, question{[]string{"changes"}, func(r rowsResult) (ok bool) {
		if len(r.Incidents) > 0 {
			command, ok = strings.CutPrefix(r.Incidents[0].Command, "everpage undo ")
		}
		return ok
	}})
	if err != nil {
		return err
	}
	progress("job: everpage undo %s", command)
	seconds, peak, err := s.ask(ctx, question{append(strings.Fields("undo "+command), "--into", s.primary.URI("postgres"), "--apply"),
		func(r rowsResult) bool { return r.TransactionCount > 0 }})
	if err != nil {
		return err
	}
	if got, err := checksum("table orders"); err != nil || got != want {
		return errors.Join(fmt.Errorf("after the undo, the count and checksums are %s, want %s", got, want), err)
	}
	r.undo, r.peak = of("undo", "s", seconds), of("peak", "MiB", peak)
	if _, err := s.primary.SQL(ctx, "postgres", "delete from orders where id in (select id from deleted)", "checkpoint"); err != nil {
		return err
	}
	r.byHand, err = s.timeByHand(ctx, "restore and copy by hand", start, func(dir string, past *pgtest.Server) error {
		if _, err := past.SQL(ctx, "postgres", fmt.Sprintf("copy orders to '%s/old'", dir)); err != nil {
			return err
		}
		_, err := s.primary.SQL(ctx, "postgres", "create temp table past (like orders)", fmt.Sprintf("copy past from '%s/old'", dir),
			"insert into orders select * from past p where not exists (select from orders where id = p.id)")
		return err
	})
	return err
}
