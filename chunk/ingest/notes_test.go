package ingest_test

import (
	"bytes"
	"context"
	"io"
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
		const pgClass = 1259
		if rec.Rmgr == wal.RmHeap && len(rec.Blocks) > 0 && rec.Blocks[0].Rel == pgClass {
			rel, is := redo.InsertedRelation(rec)
			temporary[rel] = is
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
	same := func(what string, store *chunk.Store, branch uint32, at pg.LSN, want []notable.Note) {
		t.Helper()
		if got, gap := notes(t, store, branch, at); !reflect.DeepEqual(lasting(got), want) || gap != 0 {
			t.Errorf("%s: %d notes, want %d that are the same; the gap ends at %s", what, len(got), len(want), gap)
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
}
