package store_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"everpage/backup/store"
	"everpage/deploy/test/storetest"
)

// A part of a store behaves like a store, and does not see a neighbour whose name starts with its own.
func TestBelow(t *testing.T) {
	whole := storetest.NewMemory()
	if err := whole.Put(t.Context(), "sources/a.12/x", store.Bytes(nil)); err != nil {
		t.Fatal(err)
	}
	if err := store.Below(whole, "sources/a.1/").List(t.Context(), "", func(i store.Info) error { return errors.New(i.Name) }); err != nil {
		t.Errorf("an empty part lists %v", err)
	}
	conform(t, store.Below(whole, "sources/a.1/"))
}

func TestRemoveEmptyKeepsObjects(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	f := open(t, "file://"+dir).(*store.File)
	if err := errors.Join(f.Put(ctx, "a/b/gone", store.Bytes(nil)), f.Put(ctx, "a/c/kept", store.Bytes(nil)), f.Delete(ctx, "a/b/gone")); err != nil {
		t.Fatal(err)
	}
	f.RemoveEmpty("a/")
	if _, err := f.Stat(ctx, "a/c/kept"); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(filepath.Join(dir, "a", "b")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the empty directory: %v", err)
	}
}
