package mountserver

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"everpage/pageapi/overlay"
)

type fakeStorage struct{ files, evicted, hot, capacity atomic.Int64 }

func watchFake(b *budget) *fakeStorage {
	s := new(fakeStorage)
	b.watch(s)
	return s
}

func (s *fakeStorage) FileBytes() int64       { return s.files.Load() }
func (s *fakeStorage) HotCacheBytes() int64   { return s.hot.Load() }
func (s *fakeStorage) LimitCache(bytes int64) { s.capacity.Store(bytes) }
func (s *fakeStorage) grow(bytes int64)       { s.files.Add(bytes) }

func (s *fakeStorage) Activity() overlay.Activity {
	return overlay.Activity{EvictedBytes: s.evicted.Load()}
}

func (s *fakeStorage) evict(bytes int64) {
	s.files.Add(-bytes)
	s.evicted.Add(bytes)
}

func TestPrimaryWaitsOnlyWhileEvictionHelps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := standbyBudget(3, 0, stranded)
		b.primary.Store(true)
		s := watchFake(b)
		growTo := func(percent int64) { s.grow(b.share(percent) - b.used()) }
		evictSoon := func(percent int64) {
			time.AfterFunc(time.Second-time.Millisecond, func() { s.evict(b.share(percent)) })
		}
		write := func(situation, path string, want time.Duration) {
			t.Helper()
			began := time.Now()
			must(t, b.Write(nil, path, 1))
			if waited := time.Since(began); waited != want {
				t.Errorf("%s: waited %s, want %s", situation, waited, want)
			}
		}
		const table = "base/5/16384"

		growTo(95)
		write("WAL", walFile(1, 10), 0)
		evictSoon(20)
		write("eviction works", table, time.Second)

		growTo(95)
		write("an outage begins", table, longestPageDelay)
		growTo(300)
		write("the outage lasts", table, 0)

		b.throttle.resume(b.share(30))
		write("the outage has ended", table, 0)
		growTo(310)
		evictSoon(10)
		write("the excess shrinks", table, time.Second)

		s.evict(b.share(250))
		b.throttle.resume(b.share(30))
		growTo(95)
		evictSoon(20)
		write("the limit holds again", table, time.Second)

		growTo(150)
		b.throttle.resume(b.share(145))
		write("a slot retains WAL", table, 0)

		growTo(60)
		b.throttle.resume(b.share(10))
		b.resize(b.limit.Load() / 4)
		write("the limit was reduced", table, 0)
	})
}

func TestCacheTakesWhatTheFilesLeave(t *testing.T) {
	b := newBudget(1 << 30)
	s := watchFake(b)
	s.hot.Store(b.share(40))
	for _, c := range []struct{ files, cache int64 }{{10, 75}, {50, 35}, {67, cacheShare}} {
		s.files.Store(b.share(c.files))
		must(t, b.Write(nil, "base/5/16384", 1))
		if got := s.capacity.Load(); got != b.share(c.cache) {
			t.Errorf("beside %d %% of files, the cache gets %d %%, want %d", c.files, got/b.share(1), c.cache)
		}
	}
}
