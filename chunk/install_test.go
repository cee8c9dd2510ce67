package chunk

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// beginners are reads that begin at the worst moment: when a table has taken the place of others, and the database doesn't show yet what it holds.
type beginners struct {
	w    *world
	mu   sync.Mutex
	on   bool
	list []beginner
	err  error
}

type beginner struct {
	r *reader
	v view
}

// step is Options.testStep. With the database's lock held nothing can be read, but a read can begin.
func (x *beginners) step() {
	x.mu.Lock()
	defer x.mu.Unlock()
	if !x.on {
		return
	}
	r, v, err := x.w.s.view(context.Background(), x.w.s.branch(testBranch))
	if err != nil {
		x.err = errors.Join(x.err, err)
		return
	}
	x.list = append(x.list, beginner{r, v})
}

func (x *beginners) turn(on bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.on = on
}

// during lets reads begin while fn changes the tables, and compares what they find at an LSN with the model.
func (x *beginners) during(lsn pg.LSN, fn func() error) {
	t, s := x.w.t, x.w.s
	t.Helper()
	if err := s.Flush(); err != nil {
		t.Fatal(err)
	}
	s.dropIdle(false) // a reader that is left would be taken, not one that is made then
	x.turn(true)
	err := fn()
	x.turn(false)
	if err = errors.Join(err, x.err); err != nil {
		t.Fatal(err)
	}
	if len(x.list) == 0 {
		t.Fatal("no table was replaced")
	}
	b, got := s.branch(testBranch), make(pg.Page, pg.BlockSize)
	wrong := 0
	for _, a := range x.list {
		for k := range x.w.m.pages {
			want := x.w.m.pageAt(k, lsn)
			if err := want.compare(k, lsn, got, a.r.page(a.v, b, k, lsn, got)); err != nil {
				if wrong++; wrong <= 3 {
					t.Error(err)
				}
			}
		}
		for f := range x.w.m.sizes {
			want := x.w.m.sizeAt(f, lsn)
			if e, err := a.r.sizeAt(testBranch, f, lsn); err != nil || e.exists != want.exists || e.blocks != want.blocks {
				if wrong++; wrong <= 3 {
					t.Errorf("size of %s at %s: got %d %v %v, want %d %v", f, lsn, e.blocks, e.exists, err, want.blocks, want.exists)
				}
			}
		}
		a.r.release()
	}
	t.Logf("%d reads began, %d answers were wrong", len(x.list), wrong)
	x.list = nil
}

// A read that begins while a range of the tables is written anew finds all that it needs.
func TestReadBeginsWhileTablesAreReplaced(t *testing.T) {
	x := newTwins(t, rand.New(rand.NewPCG(randtest.Seed(t), 41)))
	a, b := x.nodes[0], x.nodes[1]
	reads := &beginners{w: a}
	a.opt.testStep = reads.step
	a.reopen()
	first := len(a.m.recs)
	for _, w := range x.nodes {
		for w.fed < first+400 {
			w.step()
		}
		w.commit()
		w.flush()
	}
	if err := a.s.SetHorizon(testBranch, a.m.recs[first+200].lsn, nil); err != nil {
		t.Fatal(err)
	}
	reads.during(a.high, func() error {
		_, err := a.s.Collect(context.Background(), testBranch, eagerly)
		return err
	})
	// Of what is given up the other store tells, what lies beyond it is here.
	a.s.SetSource(b.s)
	reads.during(a.high, func() error {
		return a.s.EvictShards(context.Background(), testBranch, 0, slices.Repeat([]pg.LSN{a.m.recs[first+300].lsn}, int(a.opt.Shards)))
	})
	a.s.SetSource(nil)
	a.close()
	b.close()
}

// Nobody writes a range of the tables anew while a branch is deleted: what goes would come back.
func TestDropBranchAlone(t *testing.T) {
	x := newWorld(t, rand.New(rand.NewPCG(randtest.Seed(t), 42)))
	hook := &createHook{}
	x.wrap = func(fs vfs.FS) vfs.FS { hook.FS = fs; return hook }
	x.reopen()
	x.step()
	x.commit()
	x.w.Close()
	x.flush()
	hook.next = func() { // the deletion is written
		if x.s.tables.TryLock() {
			x.s.tables.Unlock()
			t.Error("tables may come in beside it")
		}
	}
	if err := x.s.DropBranch(testBranch); err != nil {
		t.Fatal(err)
	}
	if hook.next != nil {
		t.Error("nothing was written")
	}
	if err := x.s.Close(); err != nil {
		t.Error(err)
	}
}
