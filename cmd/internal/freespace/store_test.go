package freespace

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"everpage/wal/pg"
)

func TestStore(t *testing.T) {
	store := &Store{Dir: filepath.Join(t.TempDir(), "maps")}
	put := func(timeline pg.TimelineID, content string, age time.Duration) {
		key := fmt.Sprint(1, "-", timeline)
		must(t, store.Put(key, []byte(content)))
		must(t, os.Chtimes(store.path(key), time.Time{}, time.Now().Add(-age)))
	}
	want := func(system uint64, timeline pg.TimelineID, content string) {
		t.Helper()
		got, _, err := store.Get(fmt.Sprint(system, "-", timeline))
		if err != nil || string(got) != content {
			t.Errorf("system %d, timeline %d: got %q and error %v, want %q", system, timeline, got, err, content)
		}
	}
	want(1, 2, "")
	put(2, "successor", time.Hour)
	put(1, "predecessor", 0)
	want(1, 2, "successor")
	want(9, 2, "")

	for i := range pg.TimelineID(maxStored - 1) {
		put(3+i, "later", 0)
	}
	want(1, 2, "")
	want(1, 1, "predecessor")
	put(1, "expired", maxAge+time.Hour)
	want(1, 1, "")
}
