package diskcache

import (
	"context"
	"errors"
	"fmt"
	"math"
	"testing"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/deploy/test/storetest"
	"everpage/redo"
	"everpage/wal/pg"
)

// pagesBytes is what one version of each page of the test's store takes.
const pagesBytes = 3 * 64 * pg.BlockSize

// newHistory returns a cache whose pages have six versions each, and the LSNs up to which its six layers reach.
func newHistory(t *testing.T) (b *Cache, ends []pg.LSN) {
	b = newCache(t)
	backUp(t, b)
	for end := pg.LSN(durable); len(ends) < 5; end += 0x1000 {
		rewrite(t, b, end+0x800, end+0x1000)
		backUp(t, b)
		ends = append(ends, end)
	}
	return b, append(ends, ends[4]+0x1000)
}

// changeState makes the trimmer see another state of the cluster.
func changeState(b *Cache, change func(*cluster.State)) {
	state := b.opt.Trimmer.opt.State
	b.opt.Trimmer.opt.State = func() *cluster.State {
		s := *state()
		change(&s)
		return &s
	}
}

// steadySize is what stays on disk once Pebble has deleted the tables that it has replaced. Until then stays may be too low.
func steadySize(b *Cache) uint64 {
	for poll := time.Tick(time.Millisecond); b.store.Stats().Passing > 0; {
		<-poll
	}
	return b.stays()
}

// shrinkTo gives the cache marks at so many bytes, and has it shrink as Run would.
func shrinkTo(t *testing.T, b *Cache, bytes uint64) error {
	b.marks = marks{bytes, bytes}
	for range 10 {
		if err := b.shrink(t.Context()); err != nil || steadySize(b) <= bytes {
			return err
		}
	}
	return fmt.Errorf("%d bytes stay, but %d may", b.stays(), bytes)
}

func readsLocally(t *testing.T, b *Cache, at pg.LSN) bool {
	err := b.store.Page(t.Context(), 1, firstPage(2), at, make(pg.Page, pg.BlockSize))
	if err != nil && !errors.Is(err, chunk.ErrNotHere) {
		t.Fatal(err)
	}
	return err == nil
}

func TestBudgetGivesUpOldestVersionsFirst(t *testing.T) {
	b, ends := newHistory(t)
	must(t, shrinkTo(t, b, steadySize(b)-pagesBytes))
	if from, whole := b.store.Since(1, 0); !whole || from <= ends[0] || from >= ends[4] {
		t.Errorf("with one version less: history from %s, complete: %t", from, whole)
	}
	must(t, shrinkTo(t, b, pagesBytes*3/2))
	if b.evicted() != 0 || !readsLocally(t, b, ends[5]) || readsLocally(t, b, ends[4]) {
		t.Errorf("with room for the current pages: %d chunks are evicted, and the shard has %+v", b.evicted(), b.store.Coverage(1, 0))
	}
	must(t, shrinkTo(t, b, pagesBytes*3/4))
	if n := b.evicted(); n == 0 || n == 3 {
		t.Errorf("without room for the current pages: %d of 3 chunks are evicted", n)
	}
}

func TestLeasedMomentStays(t *testing.T) {
	b, ends := newHistory(t)
	changeState(b, func(s *cluster.State) { s.Leases = []fsm.Lease{{Branch: 1, LSN: ends[1], Moment: true}} })
	must(t, b.trim(t.Context(), 0))
	if !readsLocally(t, b, ends[1]) || readsLocally(t, b, ends[2]) {
		t.Errorf("the shard has %+v, want the lease at %s and nothing after it", b.store.Coverage(1, 0), ends[1])
	}
}

func TestFencedNodeKeepsItsVersions(t *testing.T) {
	b, ends := newHistory(t)
	b.opt.Trimmer.opt.Fenced = func() bool { return true }
	err := shrinkTo(t, b, 0)
	if !errors.Is(err, backup.ErrTaken) || b.evicted() != 0 || !readsLocally(t, b, ends[0]) {
		t.Errorf("the shard has %+v, and %d chunks are evicted: %v", b.store.Coverage(1, 0), b.evicted(), err)
	}
}

func TestVersionsOfDamagedLayersStay(t *testing.T) {
	for name, damage := range map[string]func(*storetest.Memory, string, int64) error{
		"corrupt": func(m *storetest.Memory, object string, offset int64) error { m.Flip(object, offset); return nil },
		"missing": func(m *storetest.Memory, object string, _ int64) error { return m.Delete(t.Context(), object) },
	} {
		b, ends := newHistory(t)
		verifier := b.opt.Trimmer.opt.Verifier
		list, err := verifier.Source.Manifests(t.Context(), []uint32{1}, 1)
		must(t, err)
		l := list[0].Layers[2]
		must(t, damage(verifier.Store.(*storetest.Memory), l.Object, l.Offset+l.Length/2))
		if err := shrinkTo(t, b, 0); !errors.Is(err, store.ErrCorrupt) && !errors.Is(err, store.ErrNotExist) {
			t.Errorf("%s layer: %v", name, err)
		}
		if b.evicted() != 0 || !readsLocally(t, b, ends[2]) || b.opt.Trimmer.MayOmit(t.Context(), 1, 0, ends[4]) {
			t.Errorf("%s layer: the shard has %+v, and %d chunks are evicted", name, b.store.Coverage(1, 0), b.evicted())
		}
		if more, err := b.opt.Trimmer.Shed(t.Context(), math.MaxUint64); more || err == nil {
			t.Errorf("%s layer: another attempt returns %t, %v", name, more, err)
		}
	}
}

// A series of slow passes must not look healthy whenever the next one starts.
func TestPassDurationOutlastsThePass(t *testing.T) {
	trimmer := newCache(t).opt.Trimmer
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	state := trimmer.opt.State
	var during time.Duration
	trimmer.opt.State = func() *cluster.State {
		during = trimmer.PassDuration()
		stop()
		return state()
	}
	_ = trimmer.Run(ctx)
	if after := trimmer.PassDuration(); after == 0 || after < during {
		t.Errorf("%s during the pass, and %s after it", during, after)
	}
}

// Versions that expire during a slow pass must not be rewritten by its later batches and left for the next pass.
func TestEachBatchTrimsToTheCurrentStart(t *testing.T) {
	b, ends := newHistory(t)
	trimmer, end := b.opt.Trimmer, ends[5]+0x1000
	trimmer.opt.History = time.Minute
	list, err := trimmer.candidates(t.Context(), 1)
	must(t, err)

	w, err := b.store.Writer(1)
	must(t, err)
	defer w.Close()
	must(t, w.Transaction(redo.TransactionEnd{Commit: true, XID: 700, Time: pg.TimestampOf(time.Now().Add(-time.Hour))}, end-0x20, end))
	must(t, w.Commit(chunk.Progress{Start: 0x1000, Consistent: 0x1000, Readable: end, Resume: end}))
	must(t, b.store.Flush())
	backUp(t, b)

	_, err = trimmer.trim(t.Context(), 1, list, ends[1], chunk.CollectOptions{BytesPerSecond: unlimited})
	must(t, err)
	if have := b.store.Coverage(1, 0); have.From != end || !readsLocally(t, b, end) {
		t.Errorf("the shard has %+v, want history from %s", have, end)
	}
}
