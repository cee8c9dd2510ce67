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
)

// importRun is a pgBackRest repository of the shop, whose primary is gone.
type importRun struct {
	shop
	backrest   *pgBackRest
	database   float64 // bytes before the load
	start, end pg.LSN  // of the load
	checksum   string  // the primary's, at end
}

const shopChecksum = "select (count(*), sum(hash_record_extended(o, 0)), (select sum(hash_record_extended(e, 0)) from events e)) from orders o"

// importBackup measures everpage import beside pgBackRest's restore and replay. Only one copy of the database exists at
// a time.
func (b *bench) importBackup(ctx context.Context) (err error) {
	r := &importRun{shop: shop{bench: b, orders: max(2*smallRows, int(2e6*b.share)), dir: filepath.Join(b.work, "import")}}
	defer func() { err = errors.Join(err, os.RemoveAll(r.dir)) }()
	if err := r.makeRepository(ctx); err != nil {
		return err
	}
	var imported, replayed, peak series
	for range min(b.runs, 2) {
		if err := replayed.add(r.timeReplay(ctx)); err != nil {
			return fmt.Errorf("pgBackRest: %w", err)
		}
		if err := imported.add(r.timeImport(ctx)); err != nil {
			return err
		}
		peak = append(peak, r.node.peak)
	}
	ours, peer, memory := of("import", "s", imported...), of("pgBackRest restore and replay", "s", replayed...), of("peak", "MiB", peak...)
	b.report.compare("importing a backup and its archive", "≤ 1.5×", ours.Median <= 1.5*peer.Median,
		fmt.Sprintf("`import --pgbackrest` of a database of %.0f MB with data checksums, and %.0f MB of WAL (%s). Both read the same uncached "+
			"repository. The baseline has 512 MB of shared buffers and `fsync` off. All rows of both results are compared with the primary's by checksums",
			r.database/1e6, float64(r.end-r.start)/1e6, b.shopLoad.origin), ours, peer)
	b.report.add("peak memory of the node", "≤ 512 MiB", memory.Max <= 512, "the largest resident set during the import and that comparison", memory)
	return nil
}

// startBackedUp starts the shop's primary, and takes a full backup. The caller calls removePrimary in any case.
func (r *importRun) startBackedUp(ctx context.Context, backrestSettings string) error {
	binary, err := r.fetchBackrest(ctx)
	if err != nil {
		return err
	}
	// A checkpoint after each 1 GB of WAL gives about the share of page images that the part cost has.
	settings := pgtest.Merge(nodeSettings(), map[string]string{"archive_mode": "on", "archive_command": "true", "max_wal_size": "2GB"})
	r.primary, err = pgtest.Start(ctx, pgtest.Config{Dir: filepath.Join(r.dir, "primary"), Settings: settings, InitdbArgs: []string{"--data-checksums"}})
	if err != nil {
		return err
	}
	progress("shop: making %d orders", r.orders)
	if _, err := r.primary.Psql(ctx, "postgres", r.shopLoad.schema, map[string]string{"orders": strconv.Itoa(r.orders)}); err != nil {
		return err
	}
	if r.database, err = databaseSize(ctx, r.primary); err != nil {
		return err
	}
	r.backrest = &pgBackRest{binary: binary, dir: filepath.Join(r.dir, "backrest"), primary: r.primary, settings: backrestSettings}
	return r.backrest.start(ctx)
}

func (r *importRun) removePrimary() error {
	if r.primary == nil {
		return nil
	}
	return errors.Join(r.primary.Close(), os.RemoveAll(r.primary.DataDir()))
}

func (r *importRun) makeRepository(ctx context.Context) (err error) {
	defer func() { err = errors.Join(err, r.removePrimary()) }()
	if err := r.startBackedUp(ctx, ""); err != nil {
		return err
	}
	if r.start, err = walPosition(ctx, r.primary); err != nil {
		return err
	}
	if err := r.runLoad(ctx, func(at pg.LSN) bool { return float64(at-r.start) >= 5e9*r.share }); err != nil {
		return err
	}
	if r.end, err = quiet(ctx, r.primary); err != nil {
		return err
	}
	if _, err := r.backrest.size(ctx); err != nil { // waits for the archiver
		return err
	}
	return r.readChecksum(ctx)
}

func (r *importRun) readChecksum(ctx context.Context) (err error) {
	// The scan logs hint bits, which must not lengthen the archive.
	if _, err := r.primary.SQL(ctx, "postgres", "alter system set archive_command = 'true'", "select pg_reload_conf()"); err != nil {
		return err
	}
	r.checksum, err = r.primary.Value(ctx, "postgres", shopChecksum)
	return err
}

func (r *importRun) verify(ctx context.Context, s *pgtest.Server) error {
	got, err := s.Value(ctx, "postgres", shopChecksum)
	if err == nil && got != r.checksum {
		err = fmt.Errorf("the count and checksums are %s, want %s", got, r.checksum)
	}
	return err
}

func (r *importRun) timeReplay(ctx context.Context) (seconds float64, err error) {
	if err := uncache(r.backrest.dir); err != nil {
		return 0, err
	}
	l := &lasting{plan: plan{buffers: 512}, dir: r.dir}
	err = l.inRestored(ctx, moment{}, func(data string) error { return r.backrest.restore(ctx, data, r.end) }, func(c replica) error {
		seconds = time.Since(c.began).Seconds()
		return r.verify(ctx, c.server)
	})
	return seconds, err
}

func (r *importRun) timeImport(ctx context.Context) (seconds float64, err error) {
	dir := filepath.Join(r.dir, "node")
	if r.node, err = r.serve(ctx, dir, nil); err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, r.node.stop(), os.RemoveAll(dir)) }()
	if err := uncache(r.backrest.dir); err != nil {
		return 0, err
	}
	began := time.Now()
	if err := r.node.call(ctx, nil, "import", "--pgbackrest", "bench", "--pgbackrest-config", filepath.Join(r.backrest.dir, "pgbackrest.conf"),
		"--work-dir", filepath.Join(dir, "work")); err != nil {
		return 0, err
	}
	seconds = time.Since(began).Seconds()
	if r.clones, err = nodetest.StartClones(r.node.Node); err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, r.clones.Close()) }()
	clone, err := r.clones.Create(ctx, "end", "--lsn", r.end.String())
	if err != nil {
		return 0, err
	}
	s, err := pgtest.Of(ctx, pgtest.DefaultMajor, filepath.Join(r.clones.Dir, "end", "socket"), clone.SocketPort())
	if err != nil {
		return 0, err
	}
	return seconds, r.verify(ctx, s)
}
