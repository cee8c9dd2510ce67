package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/pgtest"
	"everpage/wal/retry"
)

// This file compares "everpage primary" with a server on a disk, while two consumers read logical slots on each.

var benchSlots = []string{"first", "second"}

const slotClients = 4

func (b *bench) slots(ctx context.Context) (err error) {
	dir := filepath.Join(b.work, "slots")
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	ours := &flushSide{bench: b, network: loopback, options: []string{"-c", "wal_level=logical"}}
	defer func() { err = errors.Join(err, ours.close()) }()
	if err := ours.start(ctx, b.everpage, filepath.Join(dir, "ours")); err != nil {
		return err
	}
	settings := map[string]string{"wal_level": "logical", "fsync": "on", "synchronous_commit": "on", "shared_buffers": "128MB", "restart_after_crash": "on"}
	plain, err := pgtest.Start(ctx, pgtest.Config{Dir: filepath.Join(dir, "plain"), Settings: settings})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, plain.Close()) }()
	if _, err := plain.SQL(ctx, "postgres", createRows); err != nil {
		return err
	}
	sides := []inserter{ours.inserter, {bench: b, pgBin: ours.pgBin, url: plain.URI("postgres")}}
	for _, side := range sides {
		stop, err := side.startConsumers(ctx)
		if err != nil {
			return err
		}
		defer stop()
	}
	var rates, outages [2]series
	for range b.coldRuns() {
		for i, side := range sides {
			if err := side.measureSlots(ctx, &rates[i], &outages[i]); err != nil {
				return err
			}
		}
	}
	note := fmt.Sprintf("%d clients insert single rows, and `pg_recvlogical` reads each slot. Everpage has three nodes on the same machine; "+
		"the other server has only its disk", slotClients)
	b.report.compare("commits with two active slots", "", true, note, of("Everpage", "tps", rates[0]...), of("a disk", "tps", rates[1]...))
	we := of("Everpage", "s", outages[0]...)
	note = "the crash follows that load. The disk's server runs crash recovery. Both have their slots afterwards"
	b.report.compare("next commit after a crashed backend, with those slots", "≤ 3 s", we.Median <= 3, note, we, of("a disk", "s", outages[1]...))
	return nil
}

// startConsumers creates the slots, and reads them until stop is called.
func (s inserter) startConsumers(ctx context.Context) (stop func(), _ error) {
	for _, slot := range benchSlots {
		if _, err := pgtest.Query(ctx, s.url, "select pg_create_logical_replication_slot('"+slot+"', 'test_decoding')"); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	var consumers sync.WaitGroup
	for _, slot := range benchSlots {
		consumers.Go(func() {
			for retry.Sleep(ctx, 100*time.Millisecond) == nil {
				args := []string{"--dbname", s.url, "--slot", slot, "--start", "--no-loop", "--file", "-", "--fsync-interval", "1"}
				_ = exec.CommandContext(ctx, filepath.Join(s.pgBin, "pg_recvlogical"), args...).Run() // awaitConsumers notices a lasting failure
			}
		})
	}
	return func() {
		cancel()
		consumers.Wait()
	}, nil
}

// awaitConsumers waits until both have been sent all WAL.
func (s inserter) awaitConsumers(ctx context.Context) error {
	const query = "select count(*) from pg_stat_replication where state = 'streaming' and sent_lsn >= pg_current_wal_flush_lsn()"
	return repeatUntil(ctx, func(ctx context.Context) error {
		count, err := pgtest.Query(ctx, s.url, query)
		if err == nil && count != fmt.Sprint(len(benchSlots)) {
			err = fmt.Errorf("%s consumers have caught up", count)
		}
		return err
	})
}

func (s inserter) measureSlots(ctx context.Context, rates, outages *series) error {
	if err := s.awaitConsumers(ctx); err != nil {
		return err
	}
	if err := rates.add(s.insert(ctx, slotClients)); err != nil {
		return err
	}
	conn, err := pgx.Connect(ctx, s.url)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	witness, err := pgx.Connect(ctx, s.url)
	if err != nil {
		return err
	}
	defer witness.Close(ctx)
	began := time.Now()
	if err := syscall.Kill(int(conn.PgConn().PID()), syscall.SIGKILL); err != nil {
		return err
	}
	for ctx.Err() == nil && execBriefly(ctx, witness, insertRow) == nil { // until the crash has reached the server
	}
	if err := commitSoon(ctx, s.url, insertRow); err != nil {
		return err
	}
	*outages = append(*outages, time.Since(began).Seconds())
	return s.awaitConsumers(ctx)
}
