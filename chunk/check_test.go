package chunk

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"

	"everpage/chunk/format"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/deploy/test/randtest"
	"everpage/redo"
	"everpage/wal/pg"
)

// stored is a version as it lies in the database.
type stored struct {
	p   format.Prefix
	lsn pg.LSN
	v   []byte // sealed
}

// rewrite replaces all that a store has by what change makes of each version, sealed anew unless it is nil.
func rewrite(t *testing.T, s *Store, change func(e stored) []stored) {
	t.Helper()
	if err := s.Flush(); err != nil {
		t.Fatal(err)
	}
	it, err := database(s).NewIter(nil)
	if err != nil {
		t.Fatal(err)
	}
	defer it.Close()
	b := database(s).NewBatch()
	defer b.Close()
	set := func(e stored) {
		key := e.p.AppendKey(nil, e.lsn)
		v := bytes.Clone(e.v)
		format.Seal(key, v)
		if err := b.Set(key, v, nil); err != nil {
			t.Fatal(err)
		}
	}
	for it.First(); it.Valid(); it.Next() {
		v, err := it.ValueAndErr()
		if err != nil {
			t.Fatal(err)
		}
		if err := b.Delete(it.Key(), nil); err != nil {
			t.Fatal(err)
		}
		if err := format.VersionsOf(it.Key(), v, func(p *format.Prefix, lsn pg.LSN, sealed []byte) error {
			for _, e := range change(stored{*p, lsn, bytes.Clone(sealed)}) {
				set(e)
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	if err := b.Commit(pebble.NoSync); err != nil {
		t.Fatal(err)
	}
}

// TestCheckFinds breaks each of the invariants that Check knows.
func TestCheckFinds(t *testing.T) {
	// one applies a change to the n-th version that it is for, wherever that stands.
	one := func(n int, is func(e stored) bool, change func(e stored) []stored) func(*testing.T, *Store) {
		return func(t *testing.T, s *Store) {
			at := map[format.Prefix]map[pg.LSN]bool{}
			seen, found := 0, false
			var p format.Prefix
			var lsn pg.LSN
			rewrite(t, s, func(e stored) []stored {
				if !found && is(e) && !at[e.p][e.lsn] {
					if at[e.p] == nil {
						at[e.p] = map[pg.LSN]bool{}
					}
					at[e.p][e.lsn] = true
					if seen++; seen > n {
						found, p, lsn = true, e.p, e.lsn
					}
				}
				return []stored{e}
			})
			if !found {
				t.Fatal("there is no such version")
			}
			rewrite(t, s, func(e stored) []stored {
				if e.p == p && e.lsn == lsn {
					return change(e)
				}
				return []stored{e}
			})
		}
	}
	of := func(class uint8) func(e stored) bool {
		return func(e stored) bool { return e.p.Class() == class && e.p.Branch() == testBranch }
	}
	kind := func(class, kind uint8) func(e stored) bool {
		return func(e stored) bool { return of(class)(e) && e.v[0] == kind }
	}
	gone := func(stored) []stored { return nil }
	content := func(fn func(b []byte)) func(e stored) []stored {
		return func(e stored) []stored {
			fn(format.Body(e.v))
			return []stored{e}
		}
	}
	le := binary.LittleEndian
	whole := newWorld(t, rand.New(rand.NewPCG(5, 5)))
	for i := range 1500 { // also under -short: the cases below select versions by position
		whole.step()
		if i%50 == 49 {
			whole.commit()
		}
	}
	whole.commit()
	rewrite(t, whole.s, func(e stored) []stored { return []stored{e} })
	if err := database(whole.s).Flush(); err != nil {
		t.Fatal(err)
	}
	whole.close()
	transaction := func(e stored) bool { return of(format.ClassCommit)(e) && le.Uint32(format.Body(e.v)[1:]) != 0 }
	for name, c := range map[string]struct {
		spoil func(*testing.T, *Store)
		says  string
	}{
		"a version of a page in another shard": {one(3, kind(format.ClassPage, byte(KindImage)), func(e stored) []stored {
			binary.BigEndian.PutUint16(e.p[5:], (e.p.Shard()+1)%uint16(testOptions(nil).Shards))
			return []stored{e}
		}), "but belongs to"},
		"no base": {func(t *testing.T, s *Store) {
			rewrite(t, s, func(e stored) []stored {
				if of(format.ClassPage)(e) && VersionKind(e.v[0]) != KindDelta {
					return nil
				}
				return []stored{e}
			})
		}, "is a delta without a base image"},
		"an unknown kind":       {one(5, of(format.ClassPage), func(e stored) []stored { e.v[0] = 99; return []stored{e} }), "has unknown kind 99"},
		"an image that is none": {one(2, kind(format.ClassPage, byte(KindImage)), content(func(b []byte) { le.PutUint16(b[2:], 7777) })), "malformed content"},
		"beyond the last LSN":   {one(5, of(format.ClassPage), func(e stored) []stored { e.lsn += 1 << 40; return []stored{e} }), "is beyond the last LSN"},
		"no size": {func(t *testing.T, s *Store) {
			rewrite(t, s, func(e stored) []stored {
				if of(format.ClassSize)(e) {
					return nil
				}
				return []stored{e}
			})
		}, "is beyond the end of its fork"},
		"a link to no shrink":           {one(9, of(format.ClassSize), content(func(b []byte) { le.PutUint64(b[9:], le.Uint64(b[9:])+1) })), "records the fork's last truncation"},
		"growth that shrinks":           {one(9, kind(format.ClassSize, sizeGrow), content(func(b []byte) { le.PutUint32(b[1:], 0) })), "grows from"},
		"a truncation that grows":       {one(1, kind(format.ClassSize, sizeTruncate), content(func(b []byte) { le.PutUint32(b[1:], 1<<20) })), "truncates to"},
		"a running maximum":             {one(3, of(format.ClassCommit), content(func(b []byte) { b[23] ^= 1 })), "its running maximum commit time"},
		"commits that overlap":          {one(3, of(format.ClassCommit), content(func(b []byte) { le.PutUint64(b[15:], 5) })), "its record starts at"},
		"a transaction of another time": {one(3, of(format.ClassXID), content(func(b []byte) { b[5] ^= 1 })), "differs from the commit index"},
		"a commit that is gone":         {one(3, transaction, gone), "differs from the commit index"},
		"a transaction that is gone":    {one(3, of(format.ClassXID), gone), "cannot be found by its ID"},
		"progress that is gone":         {one(0, of(format.ClassProgress), gone), "is missing"},
		"a small object's kind":         {one(3, of(format.ClassMeta), func(e stored) []stored { e.v[0] = 99; return []stored{e} }), "has unknown kind 99"},
		"a class of another release":    {one(3, of(format.ClassMeta), func(e stored) []stored { e.p[0] = 77; return []stored{e} }), "is not a valid page store key"},
		"damage that is none":           {one(0, of(format.ClassDamage), func(e stored) []stored { e.lsn--; return []stored{e} }), "has no version there"},
		"damage that is not told":       {one(0, of(format.ClassDamage), gone), "is damaged, but has no damage marker"},
		"a branch that is none":         {one(3, of(format.ClassMeta), func(e stored) []stored { e.p[4]++; return []stored{e} }), "belongs to a lineage that has no progress record"},
		"a bit": {func(t *testing.T, s *Store) {
			var key, value []byte
			it, err := database(s).NewIter(nil)
			if err != nil {
				t.Fatal(err)
			}
			for it.First(); it.Valid() && key == nil; it.Next() {
				if v, err := it.ValueAndErr(); err == nil && len(v) > 40 {
					key, value = bytes.Clone(it.Key()), bytes.Clone(v)
				}
			}
			it.Close()
			value[len(value)/2] ^= 1
			if err := database(s).Set(key, value, pebble.NoSync); err != nil {
				t.Fatal(err)
			}
		}, "checksum mismatch"},
	} {
		t.Run(name, func(t *testing.T) {
			opt := whole.opt
			opt.FS = whole.fs.CrashClone(vfs.CrashCloneCfg{})
			s, err := Open(opt)
			if err != nil {
				t.Fatal(err)
			}
			defer func() {
				if err := s.Close(); err != nil {
					t.Error(err)
				}
			}()
			c.spoil(t, s)
			if name != "progress that is gone" && name != "a branch that is none" { // for readers that were made before
				if err := errors.Join(database(s).Flush(), s.Close()); err != nil {
					t.Fatal(err)
				}
				if s, err = Open(opt); err != nil {
					t.Fatal(err)
				}
			}
			var found []string
			if _, err := s.Check(t.Context(), func(v Violation) { found = append(found, v.Key+" "+v.Text) }); err != nil {
				t.Fatal(err)
			}
			if !strings.Contains(strings.Join(found, "\n"), c.says) {
				t.Errorf("%d violations, none of which says %q: %.300q", len(found), c.says, found)
			}
		})
	}
}

// Collection rewrites only the ranges where that is worthwhile, and may be interrupted. Check accepts every such state,
// and still finds an index entry below the horizon that differs from its commit.
func TestCheckAfterPartialCollection(t *testing.T) {
	rng := rand.New(rand.NewPCG(randtest.Seed(t), 31))
	for _, order := range [][]int{{format.ClassCommit - 1}, rng.Perm(format.ClassDamage), rng.Perm(format.ClassDamage)} {
		x := newWorld(t, rng)
		var pin, horizon pg.LSN
		for _, at := range []*pg.LSN{&pin, &horizon, new(pg.LSN)} {
			x.advance(100)
			*at = x.high
		}
		if err := errors.Join(x.s.Flush(), x.s.SetHorizon(testBranch, horizon, []pg.LSN{pin}), x.s.Flush()); err != nil {
			t.Fatal(err)
		}
		c := &collector{s: x.s, ctx: t.Context(), b: x.s.branch(testBranch), horizon: horizon, pins: []pg.LSN{pin}, write: true,
			opt: eagerly}
		c.start()
		for _, i := range order {
			if err := c.ranges(branchRange(uint8(i+1), testBranch)); err != nil {
				t.Fatal(err)
			}
			x.check()
		}
		x.close()
	}

	s, w := openWriter(t, testOptions(vfs.NewMem()))
	err := errors.Join(w.Transaction(redo.TransactionEnd{Commit: true, XID: 700, Time: 1}, 16, 24),
		w.Commit(Progress{Start: 8, Consistent: 8, Readable: 32, Resume: 32}),
		s.Flush(), s.SetHorizon(testBranch, 32, nil))
	if err != nil {
		t.Fatal(err)
	}
	rewrite(t, s, func(e stored) []stored {
		if e.p.Class() == format.ClassXID {
			format.Body(e.v)[5]++
		}
		return []stored{e}
	})
	found := false
	check(t, s, func(v Violation) bool {
		found = strings.HasPrefix(v.Text, "differs from the commit index")
		return found
	})
	if !found {
		t.Error("a wrong entry below the horizon was not found")
	}
}
