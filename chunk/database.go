package chunk

import (
	"context"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// For each package that uses a Store the compiler reads all that the types of its fields and methods lead to, unexported ones too, and compiles the generic code
// there once more. With Pebble's databases, options, iterators and tables among them, that was most of what such a package consisted of. So they are named
// elsewhere only.

// pebbleDB is what a Store has of Pebble.
type pebbleDB struct {
	*pebble.DB
	opt    *pebble.Options
	before *pebble.Iterator // made before the step that is under way: see install.go. Under Store.opening
}

// database is no method, since a method's type is a part of Store's. The same goes for newTable and its like.
func database(s *Store) *pebbleDB { return s.db.(*pebbleDB) }

// iterator is what the store needs of a pebble.Iterator.
type iterator interface {
	First() bool
	Next() bool
	NextPrefix() bool
	SeekGE(key []byte) bool
	SeekPrefixGE(key []byte) bool
	SeekLT(key []byte) bool
	SetBounds(lower, upper []byte)
	Valid() bool
	Key() []byte
	ValueAndErr() ([]byte, error)
	Error() error
	Close() error
}

// table is a table that is read for itself.
type table interface {
	each(lo, hi []byte, wanted func(*format.Prefix) bool, fn func(p *format.Prefix, lsn pg.LSN, sealed []byte) error) error
	seek(ctx context.Context, p *format.Prefix, q *pageQuery) error
	appendChanged(ctx context.Context, blocks []pg.BlockNumber, lo, hi []byte, after, at pg.LSN) ([]pg.BlockNumber, error)
	Close() error
}

type tableReader struct{ *sstable.Reader }
