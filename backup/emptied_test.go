package backup

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/backup/store"
	"everpage/deploy/test/s3test"
	"everpage/deploy/test/storetest"
)

// Whichever needed object goes first, the advised time is that of its deletion, and not that of routine ones before it.
func TestAdvisedTimeIsWhenTheDeletionBegan(t *testing.T) {
	objects := storetest.NewMemory()
	put := func(name string, body []byte) {
		if err := objects.Put(t.Context(), name, store.Bytes(body)); err != nil {
			t.Fatal(err)
		}
	}
	const segment = "wal/7/00000001/00000001000000FF0000000"
	routine := []string{"layers/1/garbage", "root/0000000000000000-0000000000000001", segment + "1.00000000-00000100-0123abcd"}
	needed := []string{claimName(1), segment + "1", segment + "2.00000000-00000100-0123abcd"}
	for _, name := range append(routine, needed...) {
		put(name, []byte("x"))
	}
	other := SourceRecord{Name: "other", ID: "1"}
	for _, dir := range []string{"", other.Dir()} {
		s := store.Below(objects, dir)
		backUp(t, s)
		root, err := ReadRoot(t.Context(), s)
		if err != nil {
			t.Fatal(err)
		}
		root.Counter++
		root.SystemID, root.WALSegmentSize, root.Main = 7, 16<<20, root.Branches[0].Branch
		root.Lines, root.Sources = []BranchRecord{{Branch: root.Main, Timeline: 1}}, []SourceRecord{other}
		body, err := sealJSON(root)
		if err != nil {
			t.Fatal(err)
		}
		put(dir+root.name(), body)
		ref := root.Branches[0].Manifests[0].Ref
		m, err := ReadManifest(t.Context(), s, ref)
		if err != nil {
			t.Fatal(err)
		}
		needed = append(needed, dir+root.name(), dir+strings.Split(ref, ":")[0], dir+m.Layers[0].Object)
	}

	f := s3test.NewFake(t, s3test.Versioned(1000, nil))
	for _, setting := range f.Env() {
		key, value, _ := strings.Cut(setting, "=")
		t.Setenv(key, value)
	}
	bucket, err := store.Open(t.Context(), f.URL("bucket", "p"))
	if err != nil {
		t.Fatal(err)
	}
	if err := WithVersions(t.Context(), bucket, store.Keys{}, ErrNoRoot); err.Error() != ErrNoRoot.Error() {
		t.Errorf("a bucket that never had a backup: %v", err)
	}
	hour := func(h int) time.Time { return time.Date(2025, 3, 1, h, 0, 0, 0, time.UTC) }
	for _, first := range needed {
		var history []s3test.Version
		for _, name := range namesIn(t, objects, "") {
			body, err := store.ReadAll(t.Context(), objects, name, 0, -1)
			if err != nil {
				t.Fatal(err)
			}
			deleted := hour(4)
			if slices.Contains(routine, name) {
				deleted = hour(2)
			} else if name == first {
				deleted = hour(3)
			}
			history = append(history, s3test.Version{Key: "p/" + name, LastModified: hour(1), Body: body})
			history = append(history, s3test.Version{Key: "p/" + name, LastModified: deleted})
		}
		f.SetQuirk(s3test.Versioned(1000, history))
		err := WithVersions(t.Context(), bucket, store.Keys{}, ErrNoRoot)
		want := fmt.Sprintf("--from-store '%s&as-of=2025-03-01T03:00:00Z'", f.URL("bucket", "p"))
		if !errors.Is(err, ErrNoRoot) || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("%s went first: %v", first, err)
		}
	}
}
