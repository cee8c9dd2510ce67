package diskcache

import (
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"everpage/wal/pg"
)

func TestAllowance(t *testing.T) {
	for _, c := range []struct {
		others []uint64
		want   uint64
	}{
		{nil, 120},
		{[]uint64{10, 20}, 90},
		{[]uint64{10, 500}, 55},
		{[]uint64{500, 500}, 40},
		{[]uint64{0, 45, 500}, 40},
	} {
		var s Shares
		s.record("own", usage{1000, 1000})
		for i, n := range c.others {
			s.record(fmt.Sprint(i), usage{2 * n, n})
		}
		if got := s.allowance("own", 120); got != c.want {
			t.Errorf("beside %v a source may keep %d of 120, want %d", c.others, got, c.want)
		}
	}
}

// Of two sources that exceed the budget only together, the larger one shrinks. The smaller one keeps its pages even
// while the larger one cannot.
func TestTheLargerSourceShrinks(t *testing.T) {
	small, large := newCache(t), newCache(t)
	large.shares = small.shares
	for _, at := range []pg.LSN{0x6000, 0x7000} {
		rewrite(t, large, at, at)
	}
	backUp(t, small)
	most := steadySize(small)/2 + steadySize(large)
	small.marks, large.marks = marks{most, most}, marks{most, most}
	must(t, small.adjust(t.Context(), steadySize(small)))
	backUp(t, large)
	for range 10 {
		must(t, large.shrink(t.Context()))
		must(t, small.adjust(t.Context(), steadySize(small)))
		if steadySize(small)+steadySize(large) <= most {
			break
		}
	}
	if now := steadySize(small) + steadySize(large); now > most || small.evicted() > 0 || small.Full() {
		t.Errorf("both take %d of %d bytes, and the smaller one has lost %d chunks", now, most, small.evicted())
	}
}

// The directory of another source counts for the node while it exists, but never as the default source's.
func TestStoppedSourcesCount(t *testing.T) {
	const size = 1 << 20
	b := newCache(t)
	b.opt.Others = filepath.Join(b.opt.Data, "sources")
	own, alone := steadySize(b), b.high()
	dir := filepath.Join(b.opt.Others, "stopped")
	must(t, os.MkdirAll(dir, 0o700))
	content := make([]byte, size)
	_, _ = rand.Read(content) // never fails
	must(t, os.WriteFile(filepath.Join(dir, "file"), content, 0o600))
	b.shares.measureStopped(b.opt.Others)
	if b.stays() >= own+size || b.high() > alone-size {
		t.Errorf("beside %d bytes of another source, this one takes %d after %d, and may keep %d after %d", size, b.stays(), own, b.high(), alone)
	}
	must(t, os.RemoveAll(dir))
	if b.shares.measureStopped(b.opt.Others); b.high() != alone {
		t.Errorf("after the other source has gone, this one may keep %d, want %d", b.high(), alone)
	}
}
