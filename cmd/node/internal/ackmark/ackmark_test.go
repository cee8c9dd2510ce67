package ackmark

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"everpage/wal/pg"
)

func TestMarkNeverDecreasesAndOutlastsItsProcess(t *testing.T) {
	path := filepath.Join(t.TempDir(), "marks", "mark")
	reopen := func(want pg.LSN) *Mark {
		t.Helper()
		m, err := Read(path)
		if err != nil {
			t.Fatal(err)
		}
		if m.Get() != want {
			t.Fatalf("got %s, want %s", m.Get(), want)
		}
		return m
	}
	m := reopen(0)
	if err := errors.Join(m.Note(100), m.Note(300), m.Note(200)); err != nil {
		t.Fatal(err)
	}
	next := reopen(300) // without a Sync
	if err := errors.Join(m.Sync(), next.Raise(400), next.Raise(350)); err != nil {
		t.Fatal(err)
	}
	reopen(400)

	if err := os.Truncate(path, 11); err != nil {
		t.Fatal(err)
	}
	if err := reopen(Unknown).Note(500); err != nil {
		t.Fatal(err)
	}
	reopen(Unknown)
}
