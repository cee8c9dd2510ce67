package main

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// This file grows a database of "everpage primary" far beyond its disk, and fails it over.

// sparseDatabase consists of equal tables with a fillfactor of 10, so that it costs the node little space.
type sparseDatabase struct {
	bytes  float64
	tables int
}

// createSparse has the numbers of the table and of its rows. Each page has one row, whose fixed length needs no TOAST table.
const createSparse = "create table t%[1]d with (fillfactor = 10) as select i as id, %[1]d as number, " +
	"pad as a, pad as b, pad as c, pad as d, pad as e, pad as f, pad as g from generate_series(1, %[2]d) i, cast('padding' as name) pad"

func (d sparseDatabase) rows() int { return int(d.bytes / pg.BlockSize / float64(d.tables)) }

func (b *bench) outgrow(ctx context.Context) error {
	for _, d := range []sparseDatabase{{10e9, 40_000}, {100e9, 10_000}} {
		d = sparseDatabase{d.bytes * b.share, int(float64(d.tables) * b.share)}
		err := b.withManaged(ctx, 1, fmt.Sprint(primaryDisk>>20, "MB"), func(m *managedPair) error { return b.growAndFailOver(ctx, m, d) })
		if err != nil {
			return err
		}
	}
	return nil
}

func (b *bench) growAndFailOver(ctx context.Context, m *managedPair, d sparseDatabase) error {
	if _, err := m.create(ctx); err != nil {
		return err
	}
	if _, err := m.awaitReady(ctx); err != nil {
		return err
	}
	var peak footprint
	began := time.Now()
	stopSampling := repeat(func() {
		peak.sample(m.agents[0])
		time.Sleep(2 * time.Second) // a sample visits all files
	})
	bytes, err := d.fill(ctx, m.url())
	stopSampling()
	if err != nil {
		return err
	}
	rate := bytes / 1e6 / time.Since(began).Seconds()

	began = time.Now()
	if err := m.agents[0].KillMachine(); err != nil {
		return err
	}
	if err := commitSoon(ctx, m.url(), "create table second ()"); err != nil {
		return err
	}
	outage := time.Since(began).Seconds()
	if err := d.check(ctx, m.url()); err != nil {
		return err
	}

	size := fmt.Sprintf("%s GB in %d tables", number(bytes/1e9), d.tables)
	b.report.add("peak disk with `--disk 1GB`: "+size, "≤ 1024 MiB", peak.disk <= primaryDisk>>20,
		"one client creates tables with a fillfactor of 10, under `everpage primary` with one node. All files and the cache are sampled every few seconds",
		of("peak", "MiB", peak.disk), of("the load", "MB/s", rate), of("the mount's memory", "MiB", peak.memory))
	b.report.add("page maps and differences: "+size, "≤ 50 MiB", peak.maps <= 50, "", of("peak", "MiB", peak.maps))
	b.report.add("next commit after the loss of the machine: "+size, "≤ 13 s", outage <= 13,
		"the spare waits for the lock, which lasts 10 s. It must then have the rows of every hundredth table, and of the last ten", of("Everpage", "s", outage))
	return nil
}

// fill returns the size of the database.
func (d sparseDatabase) fill(ctx context.Context, url string) (bytes float64, _ error) {
	conn, err := pgx.Connect(ctx, url)
	if err != nil {
		return 0, err
	}
	defer conn.Close(ctx)
	for table := range d.tables {
		if _, err := conn.Exec(ctx, fmt.Sprintf(createSparse, table, d.rows())); err != nil {
			return 0, err
		}
		if table%1000 == 0 {
			progress("outgrow: %d of %d tables", table, d.tables)
		}
	}
	err = conn.QueryRow(ctx, "select pg_database_size(current_database())::float8").Scan(&bytes)
	return bytes, err
}

func (d sparseDatabase) check(ctx context.Context, url string) error {
	want := fmt.Sprint(d.rows() * (d.rows() + 1) / 2)
	for table := range d.tables {
		if table%100 != 0 && table < d.tables-10 {
			continue
		}
		got, err := pgtest.Query(ctx, url, fmt.Sprintf("select sum(id) from t%[1]d where number = %[1]d", table))
		if err != nil {
			return err
		}
		if got != want {
			return fmt.Errorf("the rows of t%d add up to %s, and not to %s", table, got, want)
		}
	}
	return nil
}
