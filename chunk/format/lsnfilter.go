package format

import (
	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"everpage/wal/pg"
)

// lsnProperty records the LSN interval of the keys in each block and table, so that a search for recent versions can
// skip older data. The name is part of the store's format.
const lsnProperty = "everpage.lsn"

// NewLSNCollector returns a collector of the property that NewerThan filters by.
func NewLSNCollector() pebble.BlockPropertyCollector {
	return sstable.NewBlockIntervalCollector(lsnProperty, lsnMapper{}, nil)
}

type lsnMapper struct{}

// MapPointKey implements sstable.IntervalMapper. A pair's key has the newest of its versions' LSNs.
func (lsnMapper) MapPointKey(key sstable.InternalKey, _ []byte) (sstable.BlockInterval, error) {
	_, lsn, ok := SplitKey(key.UserKey)
	if !ok {
		return sstable.BlockInterval{Lower: 0, Upper: ^uint64(0)}, nil
	}
	return sstable.BlockInterval{Lower: uint64(lsn), Upper: uint64(lsn) + 1}, nil
}

// MapRangeKeys implements sstable.IntervalMapper. The store has no range keys.
func (lsnMapper) MapRangeKeys(sstable.Span) (sstable.BlockInterval, error) {
	return sstable.BlockInterval{}, nil
}

// NewerThan returns options for an iterator that may skip pairs without a version after lsn. It returns nil if lsn is
// 0.
func NewerThan(lsn pg.LSN) *pebble.IterOptions {
	if lsn == 0 {
		return nil
	}
	return &pebble.IterOptions{PointKeyFilters: []pebble.BlockPropertyFilter{sstable.NewBlockIntervalFilter(lsnProperty, uint64(lsn)+1, ^uint64(0), nil)}}
}
