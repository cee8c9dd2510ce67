package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// This file builds a node with the number of files, chunks and layers of a database of terabytes, but few bytes in each.

const (
	// fixtureChunk is the number of pages in a chunk. As in a large node, a chunk then has about 64 tables.
	fixtureChunk = 64
	// fixtureShards is four times the default, because small layers are merged until a shard has at most 32.
	fixtureShards = 256
)

// fixtureSQL creates a table with one row in each page. The row names its page, and has 5 kB that do not compress.
const fixtureSQL = `create table pages (name text, filler bytea);
	alter table pages alter name set storage plain, alter filler set storage plain;
	insert into pages select 'page ' || i || '.', (select string_agg(sha512(int4send(j)), '') from generate_series(1, 80) j)
		from generate_series(0, %d - 1) i`

// filesFixture is a primary and its node, whose page store has a table for each page of one relation.
type filesFixture struct {
	pages   int
	uploads int // each adds a layer to every shard

	primary *pgtest.Server
	node    *served
	fork    pg.RelFork
}

// open builds the fixture in dir, unless it is there. It leaves the node stopped. The caller calls close in any case.
func (f *filesFixture) open(ctx context.Context, b *bench, dir string) error {
	marker := filepath.Join(dir, "complete")
	_, err := os.Stat(marker)
	exists := err == nil
	config := pgtest.Config{Dir: filepath.Join(dir, "primary"), Settings: pgtest.Merge(nodeSettings(), map[string]string{"autovacuum": "off"})}
	if exists {
		f.primary, err = pgtest.Open(ctx, filepath.Join(config.Dir, "data"), config)
	} else {
		err = f.createPrimary(ctx, dir, config)
	}
	if err != nil {
		return err
	}
	path, err := f.primary.Value(ctx, "postgres", "select pg_relation_filepath('pages')")
	if err != nil {
		return err
	}
	file, err := pg.Classify(path)
	if err != nil {
		return err
	}
	f.fork = file.Rel

	f.node, err = b.serve(ctx, filepath.Join(dir, "node"), nil, "--store", "file://"+filepath.Join(dir, "objects"),
		"--segment-blocks", strconv.Itoa(fixtureChunk), "--shards", strconv.Itoa(fixtureShards))
	if err != nil {
		f.node = nil
		return err
	}
	if err := f.node.call(ctx, nil, "attach", f.primary.URI("postgres"), "--wait"); err != nil {
		return err
	}
	for upload := 0; upload < f.uploads && !exists; upload++ {
		if err := f.changeAndUpload(ctx, fixtureChunk); err != nil {
			return err
		}
	}
	if err := f.node.Stop(); err != nil {
		return err
	}
	if f.tables() < f.pages { // also after an earlier run, whose compactions have merged them
		progress("files: splitting the page store into %d tables", f.pages)
		if err := os.RemoveAll(marker); err != nil {
			return err
		}
		if err := splitTables(ctx, f.tablesDir(), f.fork); err != nil {
			return err
		}
	}
	return os.WriteFile(marker, nil, 0o644)
}

func (f *filesFixture) createPrimary(ctx context.Context, dir string, config pgtest.Config) (err error) {
	progress("files: a database of %d pages, uploaded %d times", f.pages, f.uploads)
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(dir, "objects"), 0o755); err != nil {
		return err
	}
	f.primary, err = pgtest.Start(ctx, config)
	if err != nil {
		return err
	}
	_, err = f.primary.SQL(ctx, "postgres", fmt.Sprintf(fixtureSQL, f.pages))
	return err
}

func (f *filesFixture) close() (err error) {
	if f.node != nil {
		f.node.Kill9()
	}
	if f.primary != nil {
		err = f.primary.Close()
	}
	return err
}

func (f *filesFixture) tablesDir() string { return filepath.Join(f.node.Data(), "store", "pebble") }

// tables counts the tables of the page store.
func (f *filesFixture) tables() int {
	paths, _ := filepath.Glob(filepath.Join(f.tablesDir(), "*.sst"))
	return len(paths)
}

// write runs statements on the primary, and waits until the node has ingested them.
func (f *filesFixture) write(ctx context.Context, sql string) error {
	if _, err := f.primary.SQL(ctx, "postgres", "set synchronous_commit = on; "+sql); err != nil {
		return err
	}
	end, err := walPosition(ctx, f.primary)
	if err != nil {
		return err
	}
	_, err = f.node.waitReadable(ctx, end)
	return err
}

// changeAndUpload changes every nth page by locking its row, and uploads a layer of each shard.
func (f *filesFixture) changeAndUpload(ctx context.Context, nth int) error {
	const lock = "select from pages where ctid = any (array(select (i, 1)::text::tid from generate_series(0, %d, %d) i)) for update"
	if err := f.write(ctx, fmt.Sprintf(lock, f.pages-1, nth)); err != nil {
		return err
	}
	return f.node.call(ctx, nil, "backup", "now")
}
