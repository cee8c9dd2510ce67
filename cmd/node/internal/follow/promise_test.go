package follow

import (
	"testing"
	"testing/synctest"
	"time"

	"everpage/wal/pg"
)

func TestOtherWALWaitsForPromises(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Promises
		expectFeeder := func(branch uint32, want string) {
			t.Helper()
			if got, _ := p.Make(branch); got != want {
				t.Errorf("the promise for lineage %d names %q, want %q", branch, got, want)
			}
		}
		expectWait := func(want time.Duration, action func()) {
			t.Helper()
			began := time.Now()
			action()
			if got := time.Since(began); got != want {
				t.Errorf("waited %s, want %s", got, want)
			}
		}
		expectFeeder(1, "")
		p.begin(1, "feeder", func() pg.LSN { return 100 })
		expectFeeder(2, "")
		expectWait(0, func() { p.admit(1, notPeer) })
		p.release(notPeer)

		expectFeeder(1, "feeder")
		expectWait(0, func() { p.admit(1, "feeder") })
		expectFeeder(1, "feeder")
		p.release("feeder")
		expectWait(0, func() { p.admit(2, notPeer) })
		p.release(notPeer)
		time.AfterFunc(PromiseLasts/2, func() { expectFeeder(1, "") })
		expectWait(PromiseLasts, func() { p.admit(1, notPeer) })
		expectFeeder(1, "")
		p.release(notPeer)

		expectFeeder(1, "feeder")
		time.AfterFunc(PromiseLasts/2, func() { expectFeeder(1, "") })
		expectWait(PromiseLasts, p.end)
	})
}
