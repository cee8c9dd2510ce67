package overlay

import (
	"testing"

	"everpage/deploy/test/randtest"
)

// A page is written again at each fsync of its eviction in turn: before its comparison, before it is marked, and before
// its hole is punched.
func TestWriteDuringEvictionIsKept(t *testing.T) {
	r := randtest.New(t)
	for at, syncs := 1, 1; at <= syncs; at++ {
		m := newEvictingModel(t, r, false)
		m.dir.LimitCache(0)
		m.with("base/5/16384", func(f *File) {
			write := func(text string) {
				if _, err := f.WriteAt([]byte(text), 500); err != nil {
					t.Error(err)
				}
			}
			write("old")
			syncs = 0
			m.disk.beforeSync = func() {
				syncs++
				if syncs == at {
					write("new")
				}
			}
			m.evict(1)
			m.disk.beforeSync = nil
			got := make([]byte, 3)
			if _, err := f.ReadAt(got, 500); err != nil || (at <= syncs && string(got) != "new") {
				t.Errorf("after a write at fsync %d, the page has %q: %v", at, got, err)
			}
		})
	}
}
