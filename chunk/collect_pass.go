package chunk

import (
	"errors"
	"maps"
	"sync"
	"time"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// This file records how far garbage collection has come, because a pass over terabytes takes many hours. A pass visits
// keys in ascending order, so one key describes its position. The record is a hint: if it is lost or out of date, keys
// are read twice or wait for the next pass. It never decides what is garbage.

const (
	passesFile = "COLLECTED"
	// savePassEvery bounds the work that is repeated after a crash.
	savePassEvery = 2 * time.Second
)

// Pass describes a garbage collection of a whole lineage.
type Pass struct {
	// Horizon and Pins are those at the start of the pass. Later keys may be collected up to a newer horizon.
	Horizon  pg.LSN
	Pins     []pg.LSN
	Released Release `json:",omitzero"` // also at the start
	Finished bool
}

// passRecord is a Pass with its position.
type passRecord struct {
	Pass
	Next format.Prefix // the first key that has not been visited
}

// passes holds the latest pass of each lineage. mu guards the map, and is held while the file is written.
type passes struct {
	mu        sync.Mutex
	byLineage map[uint32]passRecord
}

// LastPass returns the latest pass over a lineage, which may be from before Open. Its Horizon is 0 if there was none.
func (s *Store) LastPass(branch uint32) Pass { return s.passes.of(branch).Pass }

func (p *passes) of(branch uint32) passRecord {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.byLineage[branch]
}

// runPass collects the lineage, and records its progress.
func (c *collector) runPass() (Collected, error) {
	if c.horizon == 0 {
		return Collected{}, nil
	}
	record := c.s.passes.of(c.b.num)
	if !c.opt.Resume || record.Finished || record.Horizon == 0 {
		released, err := c.s.Released(c.ctx, c.b.num)
		if err != nil {
			return Collected{}, err
		}
		record = passRecord{Pass: Pass{Horizon: c.horizon, Pins: c.pins, Released: released}}
	}
	saved := time.Now()
	c.from = record.Next
	c.reached = func(next format.Prefix) {
		record.Next = next
		if time.Since(saved) >= savePassEvery {
			c.s.savePass(c.b.num, record)
			saved = time.Now()
		}
	}
	total, err := c.run()
	switch {
	case errors.Is(err, ErrClosed):
		return total, err // another process may have the directory by now
	case err == nil:
		record.Finished = true
	case c.ctx.Err() == nil && record.Next == c.from:
		// A range that keeps failing must not prevent the collection of the keys before it.
		record = passRecord{}
	}
	c.s.savePass(c.b.num, record)
	return total, err
}

// savePass replaces the record of a lineage, and removes those of dropped lineages.
func (s *Store) savePass(branch uint32, record passRecord) {
	p := &s.passes
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byLineage == nil {
		p.byLineage = map[uint32]passRecord{}
	}
	p.byLineage[branch] = record
	maps.DeleteFunc(p.byLineage, func(lineage uint32, _ passRecord) bool {
		_, exists := s.Progress(lineage)
		return !exists
	})
	if err := s.writeHint(passesFile, p.byLineage); err != nil {
		s.log.Warn("could not save the position of garbage collection", "err", err)
	}
}

// loadPasses reads the records during Open. If they are unreadable, each lineage gets a new pass.
func (s *Store) loadPasses() {
	var records map[uint32]passRecord
	if !s.readHint(passesFile, &records) {
		return
	}
	// A pass uses a durable horizon, so a record with a newer one describes some other copy of the lineage.
	maps.DeleteFunc(records, func(lineage uint32, record passRecord) bool {
		progress, _ := s.Progress(lineage)
		return record.Horizon > progress.Horizon
	})
	s.passes.byLineage = records
}
