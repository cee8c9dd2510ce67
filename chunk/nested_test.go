package chunk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/redo"
	"everpage/wal/pg"
)

// nested is a store with a database that was copied from one that was copied, and so on, each source dropped once it was copied.
type nested struct {
	*handmade
	w   *Writer
	dir redo.DatabaseDir
	lsn pg.LSN
}

const nestedBlocks = 4

func newNested(t testing.TB, most uint32) *nested {
	t.Helper()
	opt := testOptions(vfs.NewMem())
	opt.testNested = most
	return nestedIn(t, cleanStore(t, opt))
}

func nestedIn(t testing.TB, s *Store) *nested {
	t.Helper()
	w := mustWriter(t, s, testBranch)
	t.Cleanup(w.Close)
	n := &nested{&handmade{t, s}, w, redo.DatabaseDir{Spc: 1663, DB: 5}, 0x100}
	var err error
	for b := range uint32(nestedBlocks) {
		err = errors.Join(err, w.Image(n.page(b), n.lsn, Origin{}, image(n.lsn)))
	}
	if err != nil {
		t.Fatal(err)
	}
	n.commit()
	return n
}

func (n *nested) page(block uint32) pg.PageKey {
	return pg.PageKey{Spc: n.dir.Spc, DB: n.dir.DB, Rel: 100, Block: block}
}

// copy makes the database one that is a copy of what it was.
func (n *nested) copy() {
	n.t.Helper()
	from := n.dir
	n.dir.DB++
	n.lsn += 0x10
	err := n.w.CopyDatabase(from, n.dir, n.lsn)
	n.lsn += 0x10
	if err = errors.Join(err, n.w.DropDatabase(from, n.lsn)); err != nil {
		n.t.Fatal(err)
	}
}

func (n *nested) commit() {
	n.t.Helper()
	if err := n.w.Commit(Progress{Start: 0x100, Consistent: 0x100, Readable: n.lsn, Resume: n.lsn}); err != nil {
		n.t.Fatal(err)
	}
}

// under counts the copies that a read of a page looks at.
func (n *nested) under(key pg.PageKey) (copies int) {
	n.t.Helper()
	b := n.s.branch(testBranch)
	r, v, err := n.s.view(context.Background(), b)
	if err != nil {
		n.t.Fatal(err)
	}
	defer r.release()
	for at := n.lsn; ; copies++ {
		next, lsn, done, err := r.chain(v, b, key, at, copies > 0, make(pg.Page, pg.BlockSize))
		if err != nil {
			n.t.Fatal(err)
		}
		if done {
			return copies
		}
		key, at = next, lsn
	}
}

// A read looks at a few copies only, however many there are, and finds what was written to any of them; also where history has been collected.
func TestCopiesOfCopies(t *testing.T) {
	n := newNested(t, 0)
	written := pg.LSN(0x100)
	for i := 1; i <= 300; i++ {
		n.copy()
		if i%70 == 0 {
			n.lsn += 0x10
			written = n.lsn
			if err := n.w.Image(n.page(1), n.lsn, Origin{}, image(n.lsn)); err != nil {
				t.Fatal(err)
			}
		}
		if i%50 == 0 {
			n.commit()
			if i == 150 {
				n.horizon(testBranch, n.lsn)
			}
			if got := n.under(n.page(0)); got > maxNested {
				t.Errorf("after %d copies a read looks at %d", i, got)
			}
			if err := errors.Join(n.reads(testBranch, n.page(0), n.lsn, 0x100), n.reads(testBranch, n.page(1), n.lsn, written)); err != nil {
				t.Errorf("after %d copies: %v", i, err)
			}
		}
	}
	check(t, n.s, nil)
}

// Older releases stored no images with copies, and could not read pages under more than 64: they can be read now.
func TestCopiesOfCopiesOfAnOlderRelease(t *testing.T) {
	n := newNested(t, math.MaxUint32)
	for range 200 {
		n.copy()
	}
	n.commit()
	if got := n.under(n.page(2)); got != 200 {
		t.Errorf("the page lies under %d copies, want 200", got)
	}
	if err := n.reads(testBranch, n.page(2), n.lsn, 0x100); err != nil {
		t.Error(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	b := n.s.branch(testBranch)
	r, v, err := n.s.view(ctx, b)
	if err != nil {
		t.Fatal(err)
	}
	defer r.release()
	if err := r.page(v, b, n.page(3), n.lsn, make(pg.Page, pg.BlockSize)); !errors.Is(err, context.Canceled) {
		t.Errorf("a read that nobody waits for goes on: %v", err)
	}
}

// Databases that are copies of each other, as only a damaged store has them, make an error and no endless read.
func TestCopiesInACircle(t *testing.T) {
	n := newNested(t, 0)
	a, b := n.page(0).RelFork, n.page(0).RelFork
	a.DB, b.DB = 70, 71
	for i := range 10 {
		n.lsn += 0x10
		if err := n.w.at(n.lsn); err != nil {
			t.Fatal(err)
		}
		to, from := a, b
		if i%2 == 1 {
			to, from = b, a
		}
		if err := n.w.setSize(to, sizeEntry{op: sizeCopy, exists: true, blocks: 3, left: 3, source: from.RelFileLocator}); err != nil {
			t.Fatal(err)
		}
	}
	n.commit()
	for _, f := range []pg.RelFork{a, b} {
		var corrupt *CorruptError
		err := n.s.Page(t.Context(), testBranch, pg.PageKey{RelFork: f, Block: 1}, n.lsn, make(pg.Page, pg.BlockSize))
		if !errors.As(err, &corrupt) || errors.Is(err, ErrNotFound) {
			t.Errorf("%s: %v, want that it is corrupt", f, err)
		}
	}
}

// BenchmarkNestedPage reads a page of a database that lies under so many copies: the first time, and again.
func BenchmarkNestedPage(b *testing.B) {
	for _, depth := range []int{0, 1, 32, 100, 5000} {
		n := nestedIn(b, benchStore(b, nil))
		began := time.Now()
		for range depth {
			n.copy()
		}
		n.commit()
		if err := n.s.Flush(); err != nil {
			b.Fatal(err)
		}
		b.Logf("%d copies took %v", depth, time.Since(began))
		br, dst := n.s.branch(testBranch), make(pg.Page, pg.BlockSize)
		b.Run(fmt.Sprintf("copies=%d/first", depth), func(b *testing.B) {
			for range b.N {
				r, v, err := n.s.view(context.Background(), br)
				if err == nil {
					err = r.page(v, br, n.page(3), n.lsn, dst)
				}
				if err != nil {
					b.Fatal(err)
				}
				r.release()
			}
		})
		b.Run(fmt.Sprintf("copies=%d/again", depth), func(b *testing.B) {
			for range b.N {
				if err := n.s.Page(context.Background(), testBranch, n.page(3), n.lsn, dst); err != nil {
					b.Fatal(err)
				}
			}
		})
		if !bytes.Equal(dst, image(0x100)) {
			b.Errorf("under %d copies the page is another one", depth)
		}
	}
}
