package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// This file rewrites the page store of a stopped node into many small tables. Its keys and values stay the same.

// tableOptions are those of a page store's options that shape its tables.
func tableOptions() *pebble.Options {
	o := &pebble.Options{
		Comparer:                    format.Comparer,
		Filters:                     format.Filters(),
		BlockPropertyCollectors:     []func() pebble.BlockPropertyCollector{format.NewLSNCollector, format.NewLSNSetCollector},
		FormatMajorVersion:          pebble.FormatTableFormatV6,
		Logger:                      quietLog{pebble.DefaultLogger},
		DisableWAL:                  true,
		DisableTableStats:           true,
		DisableAutomaticCompactions: true,
	}
	for i := range o.Levels {
		o.Levels[i].BlockSize = 32 << 10
		o.Levels[i].IndexBlockSize = 64 << 10
		o.Levels[i].FilterPolicy = format.Filter
		o.Levels[i].Compression = func() *block.CompressionProfile { return block.FastestCompression }
	}
	o.EnsureDefaults()
	return o
}

// quietLog omits Pebble's informational messages.
type quietLog struct{ pebble.Logger }

func (quietLog) Infof(string, ...any) {}

// splitTables replaces the Pebble database in dir by one in which each page of a fork begins a table.
func splitTables(ctx context.Context, dir string, fork pg.RelFork) error {
	staging := dir + ".tables"
	if err := os.Mkdir(staging, 0o700); err != nil {
		return err
	}
	defer os.RemoveAll(staging)
	paths, err := writeSmallTables(ctx, dir, staging, fork)
	if err != nil {
		return err
	}
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	db, err := pebble.Open(dir, tableOptions())
	if err != nil {
		return err
	}
	err = db.Ingest(ctx, paths)
	return errors.Join(err, db.Close())
}

// writeSmallTables copies the database in dir to tables in staging, and returns their paths.
func writeSmallTables(ctx context.Context, dir, staging string, fork pg.RelFork) (paths []string, err error) {
	options := tableOptions()
	db, err := pebble.Open(dir, options)
	if err != nil {
		return nil, err
	}
	defer db.Close()
	it, err := db.NewIter(nil)
	if err != nil {
		return nil, err
	}
	defer it.Close()
	writing := options.MakeWriterOptions(0, db.TableFormat())
	writing.DisableValueBlocks = true
	for it.First(); it.Valid(); {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		path := filepath.Join(staging, fmt.Sprintf("%d.sst", len(paths)))
		f, err := vfs.Default.Create(path, vfs.WriteCategoryUnspecified)
		if err != nil {
			return nil, err
		}
		w := sstable.NewWriter(objstorageprovider.NewFileWritable(unsyncedFile{f}), writing)
		err = copyUntilNextPage(w, it, fork)
		if err := errors.Join(err, w.Close()); err != nil {
			return nil, err
		}
		paths = append(paths, path)
	}
	return paths, it.Error()
}

// copyUntilNextPage copies pairs until the iterator reaches another page of a fork, or its end.
func copyUntilNextPage(w *sstable.Writer, it *pebble.Iterator, fork pg.RelFork) error {
	first, _, _ := format.SplitKey(it.Key())
	for ; it.Valid(); it.Next() {
		p, _, _ := format.SplitKey(it.Key())
		if p != first && p.Class() == format.ClassPage && p.PageKey().RelFork == fork {
			return nil
		}
		value, err := it.ValueAndErr()
		if err != nil {
			return err
		}
		if err := w.Set(it.Key(), value); err != nil {
			return err
		}
	}
	return nil
}

// unsyncedFile saves an fsync for each table.
type unsyncedFile struct{ vfs.File }

func (unsyncedFile) Sync() error { return nil }
