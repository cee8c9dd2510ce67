package chunk

import (
	"context"
	"errors"

	"everpage/chunk/format"
	"everpage/wal/pg"

	"github.com/cockroachdb/pebble/v2"
)

// This file adds and removes tables. Store.tables serializes these changes.
//
// Pebble publishes a change in two steps: it installs the new set of tables, and then makes their keys visible. An
// iterator opened in between sees neither the new keys nor those that they replace: a rewritten range, or a duplicate
// version whose older copy a compaction has dropped. During a change, new iterators are therefore cloned from one that
// was opened before it. Store.opening guards that iterator.
//
// The older view is sufficient: a memtable stays readable until its tables are ingested, coverage grows only after an
// ingestion, and a replaced range serves the same reads as its replacement.

// iterator opens an iterator over the tables. Unless newer is 0, it may skip objects without a version after that LSN.
func (s *Store) iterator(newer pg.LSN) (iterator, error) {
	return filteredIterator(s, format.NewerThan(newer))
}

// filteredIterator opens an iterator. No other function may call Pebble's NewIter, except changeTables.
func filteredIterator(s *Store, opt *pebble.IterOptions) (iterator, error) {
	s.opening.RLock()
	defer s.opening.RUnlock()
	db := database(s)
	if db.before != nil {
		return db.before.Clone(pebble.CloneOptions{IterOptions: opt})
	}
	return db.NewIter(opt)
}

// changeTables runs step, and hides its effect from new iterators until it returns. s.tables must be held.
func (s *Store) changeTables(step func() error) error {
	if err := s.checkWritable(); err != nil {
		return err
	}
	db := database(s)
	before, err := db.NewIter(nil)
	if err != nil {
		return err
	}
	set := func(it *pebble.Iterator) {
		s.opening.Lock()
		defer s.opening.Unlock()
		db.before = it
	}
	set(before)
	err = step()
	set(nil)
	return errors.Join(err, before.Close())
}

// ingest atomically adds tables to the database. s.tables must be held.
func (s *Store) ingest(paths ...string) error {
	return s.changeTables(func() error { return database(s).Ingest(context.Background(), paths) })
}

// replace atomically and durably excises [lo, hi) and ingests the given table, if any. s.tables must be held, and s.mu
// must not.
func (s *Store) replace(lo, hi format.Prefix, path ...string) error {
	if err := s.checkEdgesLocked(lo, hi); err != nil {
		return err
	}
	err := s.changeTables(func() error {
		_, err := database(s).IngestAndExcise(context.Background(), path, nil, nil, pebble.KeyRange{Start: lo[:], End: hi[:]})
		return err
	})
	if err == nil {
		s.changed()
	}
	return err
}

// excise durably deletes [lo, hi) from the tables.
func (s *Store) excise(lo, hi format.Prefix) error {
	s.tables.Lock()
	defer s.tables.Unlock()
	return s.replace(lo, hi)
}

// changed invalidates the pooled readers, so that later reads see the current tables. It takes s.mu.
func (s *Store) changed() {
	s.mu.Lock()
	s.gen++
	s.publish()
	s.mu.Unlock()
	s.dropIdle(false)
}
