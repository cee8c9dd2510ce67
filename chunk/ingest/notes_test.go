package ingest_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"testing"

	"everpage/chunk"
	"everpage/chunk/ingest"
	"everpage/chunk/internal/notable"
	"everpage/chunk/offline"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/workload"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

func notes(t *testing.T, store *chunk.Store, branch uint32, at pg.LSN) (list []notable.Note, gap pg.LSN) {
	t.Helper()
	gap, err := store.Notes(t.Context(), branch, store.Oldest(branch), at, func(n notable.Note) bool {
		list = append(list, n)
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return list, gap
}

// writes describes all commits but for DDL, which depends on restarts. It checks that summaries count the same.
func writes(t *testing.T, store *chunk.Store, branch uint32, after, at pg.LSN) (list []string, gaps []chunk.Gap) {
	t.Helper()
	want, got := notable.Histogram{Width: 1 << 62}, notable.Histogram{Width: 1 << 62}
	gaps, err := chunk.ListWrites(t.Context(), store, branch, after, at, func(c chunk.Commit, w *chunk.Writes) bool {
		for i := 0; i < len(w.Files) && !w.Noted; i++ {
			want.Add(w.Files[i], notable.Bucket{Transactions: 1, Start: c.Start, End: c.End, First: c.Time, Last: c.Time})
		}
		list = append(list, fmt.Sprint(c.XID, w.First, w.Partial, w.Files, w.Subtransactions))
		return true
	})
	h, countGaps, countErr := chunk.CountWrites(t.Context(), store, branch, after, at, 20)
	if err != nil || countErr != nil {
		t.Fatal(err, countErr)
	}
	for i, c := range h.Keys {
		got.Add(c.FileWrites, h.Buckets[i])
	}
	for i, c := range want.Keys {
		if j := slices.Index(got.Keys, c); j < 0 || got.Buckets[j] != want.Buckets[i] {
			t.Fatalf("%v is not counted as %+v", c, want.Buckets[i])
		}
	}
	if len(got.Keys) != len(want.Keys) || len(gaps) != len(countGaps) {
		t.Errorf("counted %d series with gaps %v, want %d and %v", len(got.Keys), countGaps, len(want.Keys), gaps)
	}
	return list, gaps
}

// Notes are the same after interruptions, in a copy of the metadata, and on a fork. The history that an older release
// ingested or exported is a gap.
func TestNotesDependOnlyOnTheWAL_Slow(t *testing.T) {
	r := randtest.New(t)
	src := corpus(t, workload.Mixed)
	whole := open(t, t.TempDir(), src.Control.Major)
	defer whole.Close()
	imported(t, src, whole)
	temporary := map[pg.Oid]bool{}
	progress, err := drain(t, src, whole, ingest.Options{Watch: func(rec *wal.Record, _ *redo.Changes) error {
		if writesPgClass(rec) {
			rel, persistence, _ := redo.InsertedClass(rec)
			temporary[rel] = persistence == 't'
		}
		return nil
	}})
	if err != nil {
		t.Fatal(err)
	}
	// A restart forgets which relations are temporary, so their DDL may get a note.
	lasting := func(list []notable.Note) []notable.Note {
		return slices.DeleteFunc(list, func(n notable.Note) bool {
			return slices.ContainsFunc(n.Relations, func(rel pg.Oid) bool { return temporary[rel] })
		})
	}
	want, gap := notes(t, whole, branch, progress.Readable)
	if want = lasting(want); len(want) < 10 || gap != 0 || slices.ContainsFunc(want, func(n notable.Note) bool { return n.Partial }) {
		t.Fatalf("the gap ends at %s, and the notes are %+v", gap, want)
	}
	const first = branch
	same := func(what string, store *chunk.Store, branch uint32, at pg.LSN, want []notable.Note) {
		t.Helper()
		if got, gap := notes(t, store, branch, at); !reflect.DeepEqual(lasting(got), want) || gap != 0 {
			t.Errorf("%s: %d notes, want %d that are the same; the gap ends at %s", what, len(got), len(want), gap)
		}
		after := want[len(want)-2].End
		all, _ := writes(t, whole, first, after, at)
		if got, gaps := writes(t, store, branch, after, at); len(got) < len(want)-2 || !slices.Equal(got, all) || gaps != nil {
			t.Errorf("%s: writes of %d commits, want %d that are the same; the gaps are %v", what, len(got), len(all), gaps)
		}
	}

	dir := t.TempDir()
	store := open(t, dir, src.Control.Major)
	defer func() { store.Close() }()
	imported(t, src, store)
	for done := false; !done; {
		done = drainPart(t, src, store, 20_000+r.IntN(100_000))
		store = open(t, dir, src.Control.Major)
	}
	same("interrupted", store, branch, progress.Readable, want)

	var layer bytes.Buffer
	if _, err := store.ExportMetadata(t.Context(), branch, 0, 0, &layer); err != nil {
		t.Fatal(err)
	}
	copied := open(t, t.TempDir(), src.Control.Major)
	defer copied.Close()
	if _, err := copied.ImportMetadata(t.Context(), branch, &layer); err != nil {
		t.Fatal(err)
	}
	same("copied", copied, branch, progress.Readable, want)

	const child = branch + 1
	older := want[len(want)/2:]
	if err := store.Fork(branch, child, older[0].End); err != nil {
		t.Fatal(err)
	}
	same("forked", store, child, older[0].End, older)

	w, err := whole.Writer(branch)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	progress.Noted, progress.Tracker = 0, nil // as an older release leaves it
	if err := w.Commit(progress); err != nil {
		t.Fatal(err)
	}
	// An export takes the durable progress, and flushes only if that does not reach the end of its range.
	if err := whole.Flush(); err != nil {
		t.Fatal(err)
	}
	if _, gap := notes(t, whole, branch, progress.Readable); gap != progress.Resume {
		t.Errorf("after an older release, the gap ends at %s, want %s", gap, progress.Resume)
	}

	// During a rolling upgrade, the layers of one backup come from both releases in turn.
	export := func(from *chunk.Store, branch uint32, lo, hi pg.LSN) io.Reader {
		var layer bytes.Buffer
		if _, err := from.ExportMetadata(t.Context(), branch, lo, hi, &layer); err != nil {
			t.Fatal(err)
		}
		return &layer
	}
	lo, hi := older[3].End, older[1].End
	mixed := open(t, t.TempDir(), src.Control.Major)
	defer mixed.Close()
	if _, err := mixed.ImportMetadata(t.Context(), branch, export(store, branch, 0, lo), export(whole, branch, lo, hi), export(store, branch, hi, 0)); err != nil {
		t.Fatal(err)
	}
	if _, err := mixed.ImportMetadata(t.Context(), child, export(store, child, 0, 0)); err != nil {
		t.Fatal(err)
	}
	for b, at := range map[uint32]pg.LSN{branch: progress.Readable, child: older[0].End} {
		if _, gap := notes(t, mixed, b, at); gap != hi {
			t.Errorf("lineage %d of a mixed backup: the gap ends at %s, want %s", b, gap, hi)
		}
	}

	// Commits that an older release ingested have no writes.
	end := progress.Readable
	progress.Readable, progress.Resume = end+200, end+200
	commit := redo.TransactionEnd{Commit: true, XID: 1 << 30}
	if err := errors.Join(w.Transaction(commit, end, end+100), w.Transaction(commit, end+100, end+200), w.Commit(progress)); err != nil {
		t.Fatal(err)
	}
	if _, gaps := writes(t, whole, branch, hi, end+200); len(gaps) != 1 || gaps[0].After < want[0].End || gaps[0].After > end || gaps[0].At != end+200 {
		t.Errorf("the gaps are %v, want one for the commits after %s", gaps, end)
	}
}

// drainPart ingests up to a number of records, and closes the store. It reports whether the WAL has ended.
func drainPart(t *testing.T, src *offline.Source, store *chunk.Store, records int) bool {
	_, err := drain(t, src, store, ingest.Options{BatchBytes: 64 << 10, Watch: func(*wal.Record, *redo.Changes) error {
		records--
		if records == 0 {
			return context.Canceled
		}
		return nil
	}})
	if err != nil && records != 0 {
		t.Fatal(err)
	}
	if err := store.Close(); err != nil {
		t.Fatal(err)
	}
	return err == nil
}

func writesPgClass(rec *wal.Record) bool {
	const pgClass = 1259
	return rec.Rmgr == wal.RmHeap && len(rec.Blocks) > 0 && rec.Blocks[0].Rel == pgClass
}
