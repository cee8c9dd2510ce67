package backup

import (
	"bytes"
	"log/slog"
	"testing"

	"everpage/backup/store"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
)

// TestRecoveryFaults lets each call of a recovery fail in each way: all ends in an error that trying again mends, or in what was there, never in anything else.
func TestRecoveryFaults(t *testing.T) {
	w, objects, dir := newWorld(t, 9), storetest.NewMemory(), t.TempDir()
	w.grow(60)
	for range 3 {
		u, _ := w.uploader(objects, dir)
		w.must(u.upload(t.Context()))
		w.grow(40)
	}
	for name, fault := range map[string]storetest.Fault{
		"refused": {Err: &store.Error{Kind: store.ErrThrottled, Err: storetest.ErrInjected}},
		"cut":     {Truncate: true},
		"flipped": {Flip: true},
	} {
		t.Run(name, func(t *testing.T) {
			randtest.EachCall(t, func(at int) bool { return recoveryFault(t, w, objects, fault, at) })
		})
	}
}

func TestRecoveryFaults_Slow(t *testing.T) { TestRecoveryFaults(t) }

// again repeats what failed for the one fault that there is.
func again(t *testing.T, at int, fn func() error) {
	t.Helper()
	for range 3 {
		if fn() == nil {
			return
		}
	}
	t.Fatalf("fault at call %d: it does not end", at)
}

func recoveryFault(t *testing.T, w *world, objects store.Store, fault storetest.Fault, at int) (reached bool) {
	ctx := t.Context()
	faulty := failingAt(objects, at, fault, &reached)
	var root *Root
	again(t, at, func() (err error) { root, err = ReadRoot(ctx, faulty); return err })
	r := restoredLocal(t, root)
	s := openStore(t)
	var hi pg.LSN
	again(t, at, func() error {
		for _, b := range s.Branches() {
			if err := s.DropBranch(b); err != nil {
				t.Fatal(err)
			}
		}
		progress, err := RestoreMetadata(ctx, faulty, s, root)
		hi = progress[testBranch].Resume
		return err
	})
	src := NewSource(faulty, r)
	s.SetSource(src)
	want, got := make(pg.Page, pg.BlockSize), make(pg.Page, pg.BlockSize)
	compare := func() {
		for i, key := range w.keys {
			lsn := w.lsns[i%len(w.lsns)]
			if lsn > hi || lsn < firstLSN+808 {
				continue
			}
			if err := w.s.Page(ctx, testBranch, key, lsn, want); err != nil {
				t.Fatal(err)
			}
			again(t, at, func() error { return s.Page(ctx, testBranch, key, lsn, got) })
			if !bytes.Equal(want, got) {
				t.Fatalf("fault at call %d: page %s at %s differs", at, key, lsn)
			}
		}
	}
	compare()
	f := &ShardRestorer{Source: src, Store: faulty, Target: s, Log: slog.New(slog.DiscardHandler)}
	for list := f.missing(); len(list) > 0; list = f.missing() {
		again(t, at, func() error { return f.fill(ctx, list[0]) })
	}
	s.SetSource(nil)
	compare()
	return reached
}
