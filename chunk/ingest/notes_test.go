package ingest_test

import (
	"bytes"
	"context"
	"reflect"
	"slices"
	"testing"

	"everpage/chunk"
	"everpage/chunk/ingest"
	"everpage/chunk/internal/notable"
	"everpage/deploy/randtest"
	"everpage/deploy/workload"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

func notes(t *testing.T, store *chunk.Store, branch uint32, at pg.LSN) (list []notable.Note, gaps []notable.Range) {
	t.Helper()
	after := store.Oldest(branch)
	err := store.Notes(t.Context(), branch, after, at, func(n notable.Note) bool {
		list = append(list, n)
		return true
	})
	if err == nil {
		gaps, err = store.NoteGaps(t.Context(), branch, after, at)
	}
	if err != nil {
		t.Fatal(err)
	}
	return list, gaps
}

// Notes are the same after interruptions, in a copy of the metadata, and on a fork. Without the tracker's state, as an
// older release leaves a branch, the history since the last coverage mark is a gap.
func TestNotesDependOnlyOnTheWAL(t *testing.T) {
	r := randtest.New(t)
	src := corpus(t, workload.Mixed)
	whole := open(t, t.TempDir(), src.Control.Major)
	defer whole.Close()
	imported(t, src, whole)
	progress, err := drain(t, src, whole, ingest.Options{})
	if err != nil {
		t.Fatal(err)
	}
	want, gaps := notes(t, whole, branch, progress.Readable)
	if len(want) < 10 || len(gaps) > 0 || slices.ContainsFunc(want, func(n notable.Note) bool { return n.Partial }) {
		t.Fatalf("the gaps are %v, and the notes %+v", gaps, want)
	}
	same := func(what string, store *chunk.Store, branch uint32, at pg.LSN, want []notable.Note) {
		t.Helper()
		if got, gaps := notes(t, store, branch, at); !reflect.DeepEqual(got, want) || len(gaps) > 0 {
			t.Errorf("%s: %d notes, want %d that are the same; the gaps are %v", what, len(got), len(want), gaps)
		}
	}

	dir := t.TempDir()
	store := open(t, dir, src.Control.Major)
	defer func() { store.Close() }()
	imported(t, src, store)
	for done := false; !done; {
		left := 20_000 + r.IntN(100_000)
		_, err := drain(t, src, store, ingest.Options{BatchBytes: 64 << 10, Watch: func(*wal.Record, *redo.Changes) error {
			if left--; left == 0 {
				return context.Canceled
			}
			return nil
		}})
		if done = err == nil; !done && left != 0 {
			t.Fatal(err)
		}
		if err := store.Close(); err != nil {
			t.Fatal(err)
		}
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
	progress.Tracker = nil
	if err := w.Commit(progress); err != nil {
		t.Fatal(err)
	}
	if _, gaps := notes(t, whole, branch, progress.Readable); len(gaps) != 1 || gaps[0].At != progress.Resume {
		t.Errorf("without the tracker's state, the gaps are %v; want one up to %s", gaps, progress.Resume)
	}
}
