package chunk

import (
	"context"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"everpage/chunk/format"
	"everpage/chunk/internal/windows"
	"everpage/wal/pg"
)

// This file keeps Pebble's types out of the type of Store, to shorten builds. For each importing package, the compiler
// loads all types reachable from Store's fields and methods, including unexported ones, and compiles their generic code
// again. Pebble's types would account for most of such a package's compiled code.

// pebbleDB is a store's Pebble database.
type pebbleDB struct {
	*pebble.DB
	opt    *pebble.Options
	before *pebble.Iterator // set while tables change (see install.go); guarded by Store.opening
}

// database returns the store's database. Like newTable, it is a function because method signatures are part of a type.
func database(s *Store) *pebbleDB { return s.db.(*pebbleDB) }

type iterator = windows.Iterator

// table is an sstable that is read directly, outside the database.
type table interface {
	each(lo, hi []byte, wanted func(*format.Prefix) bool, fn func(p *format.Prefix, lsn pg.LSN, sealed []byte) error) error
	seek(ctx context.Context, p *format.Prefix, q *pageQuery) error
	appendChanged(ctx context.Context, blocks []pg.BlockNumber, lo, hi []byte, after, at pg.LSN) ([]pg.BlockNumber, error)
	locate(first, lo, hi []byte) (start, end int64, err error)
	Close() error
}

type tableReader struct{ *sstable.Reader }
