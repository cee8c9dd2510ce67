package overlay

import (
	"bytes"
	"testing"

	"everpage/deploy/test/randtest"
)

// A page is asked for once, as long as the disk has space for it.
func TestPagesAreKept(t *testing.T) {
	m := newModel(t, randtest.New(t))
	const p = "base/5/16384"
	want := m.names[p].now.data
	asked := func() int {
		t.Helper()
		before := m.pages.reads
		if got := m.read(p); !bytes.Equal(got, want) {
			t.Fatalf("%s differs at %d of %d bytes, want %d", p, differ(got, want), len(got), len(want))
		}
		return m.pages.reads - before
	}
	for _, s := range []struct {
		free        int
		first, next int // reads from the page servers
	}{
		{100, 1, 0},
		{15, 0, 0}, // what is there stays
		{5, 1, 1},
		{15, 1, 1},
		{30, 1, 0},
	} {
		m.leave(s.free)
		if first, next := asked(), asked(); first != s.first || next != s.next {
			t.Errorf("with %d %% of the disk free the page servers were asked %d times, then %d; want %d and %d", s.free, first, next, s.first, s.next)
		}
	}
	if _, err := m.disk.lstat(cacheFile); err == nil {
		t.Errorf("%s would outlive a process that is killed", cacheFile)
	}
}

// Nobody hears of a write of these pages that the disk refused. What comes back then is not believed.
func TestKeptPagesAreChecked(t *testing.T) {
	m := newModel(t, randtest.New(t))
	const p = "base/5/16384"
	want := m.names[p].now.data
	for range 2 {
		if got := m.read(p); !bytes.Equal(got, want) {
			t.Fatalf("%s differs at %d", p, differ(got, want))
		}
	}
	m.dir.cache.mu.Lock()
	f := m.dir.cache.file.(*memFile)
	m.dir.cache.mu.Unlock()
	f.d.mu.Lock()
	clear(f.n.data)
	f.d.mu.Unlock()
	before := m.pages.reads
	if got := m.read(p); !bytes.Equal(got, want) {
		t.Fatalf("%s differs at %d: a page that the disk lost is served", p, differ(got, want))
	}
	if m.pages.reads == before {
		t.Error("the page servers were not asked again")
	}
}
