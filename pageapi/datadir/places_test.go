package datadir

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestWriteToNewFileSystems(t *testing.T) {
	s := newFake(17)
	o := s.options()
	o.WALDir = t.TempDir()
	dir, tree := t.TempDir(), plan(t, s, o)
	for _, place := range []string{dir, o.WALDir} {
		if err := os.Mkdir(filepath.Join(place, "lost+found"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := Write(t.Context(), tree, dir, WriteOptions{}); err != nil {
		t.Fatal(err)
	}
	if link, err := os.Readlink(filepath.Join(dir, "pg_wal")); link != o.WALDir {
		t.Errorf("pg_wal links to %q: %v", link, err)
	}
	if err := Write(t.Context(), tree, t.TempDir(), WriteOptions{}); err == nil || !strings.HasPrefix(err.Error(), "WAL directory") {
		t.Errorf("a WAL directory was used twice: %v", err)
	}
	if err := Discard(tree, dir, nil); err != nil {
		t.Fatal(err)
	}
	for _, place := range []string{dir, o.WALDir} {
		if left, err := os.ReadDir(place); len(left) != 1 || left[0].Name() != "lost+found" {
			t.Errorf("%s still has %v: %v", place, left, err)
		}
	}
}
