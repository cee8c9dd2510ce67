package chunk

import (
	"context"
	"errors"

	"everpage/chunk/format"
	"everpage/wal/pg"

	"github.com/cockroachdb/pebble/v2"
)

// Tables come and go in steps, one at a time: those who make one hold Store.tables.
//
// The database makes a step visible in two moves: first there are other tables, then iterators begin to see what the new ones hold. An iterator that is made
// between the two misses what a new table took the place of: a range that was written anew, or a version that came in once more and whose older copy a compaction
// has dropped. To it these were never written. So while a step lasts, all who need an iterator get a copy of one that was made before it.
//
// They need nothing that the step brings: a memtable stays in memory until its table is there, coverage grows after it, and what was replaced answers the same reads.

// iterator makes an iterator over the tables. It may pass over objects without a version beyond an LSN, unless that is 0.
func (s *Store) iterator(newer pg.LSN) (iterator, error) {
	return filteredIterator(s, format.NewerThan(newer))
}

// filteredIterator is the only place that may make an iterator, but for changeTables.
func filteredIterator(s *Store, opt *pebble.IterOptions) (iterator, error) {
	s.opening.RLock()
	defer s.opening.RUnlock()
	db := database(s)
	if db.before != nil {
		return db.before.Clone(pebble.CloneOptions{IterOptions: opt})
	}
	return db.NewIter(opt)
}

// changeTables makes a step. Under s.tables.
func (s *Store) changeTables(step func() error) error {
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

// ingest adds tables to the database, all or none. Under s.tables.
func (s *Store) ingest(paths ...string) error {
	return s.changeTables(func() error { return database(s).Ingest(context.Background(), paths) })
}

// replace takes a range of keys out of the tables, durably and with its space, and puts a table there, if one is given. Under s.tables.
func (s *Store) replace(lo, hi format.Prefix, path ...string) error {
	if err := s.edges(lo, hi); err != nil {
		return err
	}
	err := s.changeTables(func() error {
		_, err := database(s).IngestAndExcise(context.Background(), path, nil, nil, pebble.KeyRange{Start: lo[:], End: hi[:]})
		return err
	})
	if err != nil {
		return err
	}
	s.changed()
	return nil
}

// excise is replace with nothing.
func (s *Store) excise(lo, hi format.Prefix) error {
	s.tables.Lock()
	defer s.tables.Unlock()
	return s.replace(lo, hi)
}

// changed makes all reads from here on see what was done to the tables.
func (s *Store) changed() {
	s.mu.Lock()
	s.gen++
	s.publish()
	s.mu.Unlock()
	s.dropIdle(false)
}
