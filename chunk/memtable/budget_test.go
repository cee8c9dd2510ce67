package memtable

import (
	"testing"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

const budgetSize, budgetTables = 1 << 20, 3

// store fills memtables as a page store does whose disk is as slow as possible: it flushes only when it must.
type store struct {
	share  Share
	active *Table
	frozen []*Table
	last   int64 // size of the memtable that was frozen last
	lsn    pg.LSN
}

func (s *store) write(kilobytes int) {
	for range kilobytes {
		if s.active == nil {
			s.active = &Table{}
			s.share.Start(s.active)
		}
		s.lsn++
		p := format.CommitPrefix(1)
		s.active.Push(&p, p.Hash(), s.lsn, make([]byte, 1<<10))
		if s.share.Count(s.active); !s.share.Due(s.active.Size) {
			continue
		}
		if len(s.frozen) == budgetTables-1 {
			s.share.Flushed(s.frozen[0])
			s.frozen = s.frozen[1:]
		}
		s.frozen, s.last, s.active = append(s.frozen, s.active), s.active.Size, nil
	}
}

func newStores(n int) (*Budget, []*store) {
	b, stores := NewBudget(budgetSize, budgetTables), make([]*store, n)
	for i := range stores {
		stores[i] = &store{share: Share{Budget: b}}
	}
	return b, stores
}

func TestAStoreAloneGetsAll(t *testing.T) {
	_, stores := newStores(2)
	for i := range 5 {
		if stores[0].write(1 << 10); stores[0].last < budgetSize {
			t.Fatalf("memtable %d has %d bytes, want %d", i, stores[0].last, budgetSize)
		}
	}
}

func TestMemtablesFollowTheWriteRate(t *testing.T) {
	_, stores := newStores(16)
	for range 200 {
		stores[0].write(100)
		for _, s := range stores[1:] {
			s.write(1)
			for _, r := range s.frozen { // small tables are written at once
				s.share.Flushed(r)
			}
			s.frozen = nil
		}
	}
	if busy := stores[0].last; busy < budgetSize/2 {
		t.Errorf("the busy store has memtables of %d bytes", busy)
	}
	if quiet, equal := stores[1].last, int64(budgetSize/16); quiet < equal || quiet > 2*equal {
		t.Errorf("a quiet store has memtables of %d bytes, want about %d", quiet, equal)
	}
}

// Each store in turn writes a burst, and keeps its memtables afterwards.
func TestBurstsStayWithinTheBudget(t *testing.T) {
	b, stores := newStores(16)
	for _, s := range stores {
		s.write(1)
	}
	for i, s := range stores {
		s.write(4 << 10)
		if held := b.held.Load(); held > 2*budgetTables*budgetSize || s.last < budgetSize/16 {
			t.Fatalf("after %d bursts the stores hold %d bytes, and the last memtable has %d", i+1, held, s.last)
		}
	}
	for _, s := range stores {
		s.share.Close()
	}
	if b.held.Load() != 0 || b.writers.Load() != 0 {
		t.Errorf("%d bytes and %d stores are left", b.held.Load(), b.writers.Load())
	}
}
