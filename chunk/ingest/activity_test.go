package ingest_test

import (
	"context"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"everpage/chunk"
	"everpage/chunk/activity"
	"everpage/chunk/ingest"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/workload"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// fast dates each transaction by its LSN, so that the corpus lasts for many minutes however quickly it was recorded.
func fast(rec *wal.Record, st *redo.ControlState, ch *redo.Changes) error {
	const microsecondsPerByte = 100
	err := redo.Extract(rec, st, ch)
	for i := range ch.Transactions {
		ch.Transactions[i].Time = pg.Timestamp(rec.End) * microsecondsPerByte
	}
	return err
}

// minutes are what the store counted, the oldest first.
func minutes(t *testing.T, store *chunk.Store, at pg.LSN, relations bool) (list []*activity.Minute) {
	t.Helper()
	err := store.Activity(t.Context(), branch, at, relations, func(m *activity.Minute) error {
		c := m.Clone()
		activity.SortBusiest(c.Relations)
		list = append([]*activity.Minute{c}, list...)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return list
}

// Each record is counted once, however often ingest is interrupted, the store is opened, and WAL is read again.
func TestRecordsAreCountedOnce(t *testing.T) {
	r := randtest.New(t)
	src := corpus(t, workload.TPCB)
	dir := t.TempDir()
	store := open(t, dir, src.Control.Major)
	defer func() { store.Close() }()
	imported(t, src, store)
	want := map[wal.Rmgr]activity.Count{}
	var counted pg.LSN
	var progress chunk.Progress
	for i, done := 0, false; !done; i++ {
		left := 2000 + r.IntN(20_000)
		var err error
		progress, err = drain(t, src, store, ingest.Options{Extract: fast, BatchBytes: 64 << 10, Watch: func(rec *wal.Record, _ *redo.Changes) error {
			if rec.End > counted {
				c := activity.Count{Records: 1, Bytes: uint64(rec.TotalLength)}
				for _, b := range rec.Blocks {
					c.Images += uint64(len(b.Image.Data))
				}
				c.Add(want[rec.Rmgr])
				want[rec.Rmgr], counted = c, rec.End
			}
			if left--; left == 0 {
				return context.Canceled
			}
			return nil
		}})
		done = err == nil
		if i%3 == 2 {
			if err := store.Close(); err != nil {
				t.Fatal(err)
			}
			store = open(t, dir, src.Control.Major)
		}
	}
	list := minutes(t, store, progress.Readable, false)
	if len(list) < 5 {
		t.Fatalf("the corpus has %d minutes", len(list))
	}
	got := map[wal.Rmgr]activity.Count{}
	at := progress.Start
	for _, m := range list {
		if m.From != at {
			t.Errorf("minute %d begins at %s, the one before ended at %s", m.Number, m.From, at)
		}
		at = m.To
		for _, k := range m.Kinds {
			c := got[k.Rmgr]
			c.Add(k.Count)
			got[k.Rmgr] = c
		}
	}
	if !reflect.DeepEqual(got, want) || at != counted {
		t.Errorf("up to %s the minutes have\n%+v\nup to %s the records were\n%+v", at, got, counted, want)
	}

	// The same WAL once more changes nothing, and a store that was never interrupted has the same.
	relations := minutes(t, store, progress.Readable, true)
	if _, err := drain(t, src, store, ingest.Options{Extract: fast, From: progress.Start}); err != nil {
		t.Fatal(err)
	}
	whole := open(t, filepath.Join(dir, "whole"), src.Control.Major)
	defer whole.Close()
	imported(t, src, whole)
	if _, err := drain(t, src, whole, ingest.Options{Extract: fast}); err != nil {
		t.Fatal(err)
	}
	for name, s := range map[string]*chunk.Store{"again": store, "whole": whole} {
		again := minutes(t, s, progress.Readable, true)
		if len(again) != len(relations) {
			t.Fatalf("%s: %d minutes, want %d", name, len(again), len(relations))
		}
		for i, m := range again {
			if w := relations[i]; m.Number != w.Number || m.From != w.From || m.To != w.To || m.Rest != w.Rest || !slices.Equal(m.Relations, w.Relations) {
				t.Errorf("%s: minute %+v, want %+v", name, m, w)
			}
		}
	}
	check(t, store)
}
