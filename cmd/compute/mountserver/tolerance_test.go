package mountserver

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"everpage/cluster/mountmode"
	"everpage/pageapi/fusefs"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

// testLimiter has the methods of a limiter and of its budget.
type testLimiter struct {
	*limiter
	*budget
}

func newTestLimiter(limit int64) testLimiter {
	b := newBudget(limit, mountmode.Plain)
	return testLimiter{newLimiter(b, slog.New(slog.DiscardHandler)), b}
}

func (b testLimiter) resume(unevictable int64) {
	b.tolerate(func(o *occupancy) { o.resume(unevictable) })
}

type fakeStorage struct{ files, evicted, hot, capacity atomic.Int64 }

func watchFake(b testLimiter) *fakeStorage {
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

const tableFile = "base/5/16384"

// timeWrite returns the delay of a page's write.
func timeWrite(t *testing.T, b testLimiter, path string) time.Duration {
	began := time.Now()
	must(t, b.Write(nil, path, pg.BlockSize))
	return time.Since(began)
}

// slowedFor writes until a write passes at once, and returns the time that has taken. No single write may wait long.
func slowedFor(t *testing.T, b testLimiter, path string) (total time.Duration) {
	t.Helper()
	for total < time.Hour {
		delay := timeWrite(t, b, path)
		if delay > longestWriteDelay {
			t.Errorf("a write has held the inode lock for %s", delay)
		}
		if delay == 0 {
			break
		}
		total += delay
	}
	return total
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
			if waited := slowedFor(t, b, path); waited.Truncate(time.Second) != want || (want == 0 && waited > 0) {
				t.Errorf("%s: slowed down for %s, want %s", situation, waited, want)
			}
		}

		growTo(95)
		write("WAL", walFile(1, 10), 0)
		evictSoon(20)
		write("eviction works", tableFile, time.Second)

		growTo(95)
		write("an outage begins", tableFile, longestPageDelay)
		growTo(300)
		write("the outage lasts", tableFile, 0)

		b.resume(b.share(30))
		write("the outage has ended", tableFile, 0)
		growTo(310)
		evictSoon(10)
		write("the excess shrinks", tableFile, time.Second)

		s.evict(b.share(250))
		b.resume(b.share(30))
		growTo(95)
		evictSoon(20)
		write("the limit holds again", tableFile, time.Second)

		growTo(95)
		evictSoon(1)
		write("WAL takes what is evicted", tableFile, longestPageDelay)
		if b.occupancy().suspended {
			t.Error("the delays are suspended although eviction works")
		}

		growTo(150)
		b.resume(b.share(145))
		write("a slot retains WAL", tableFile, 0)

		growTo(60)
		b.resume(b.share(10))
		b.resize(b.limit.Load() / 4)
		write("the limit was reduced", tableFile, 0)
	})
}

func TestLimitHoldsUnderABulkLoad(t *testing.T) {
	for name, c := range map[string]struct {
		limit   int64
		writers int
		evicted int64 // by each pass
		every   time.Duration
	}{
		"the smallest limit":     {96 << 20, 1, 32 << 20, 10 * time.Second},
		"several tables":         {96 << 20, 16, 32 << 20, 10 * time.Second},
		"steady, slow eviction":  {1 << 30, 1, 128 << 10, time.Second},
		"several tables, steady": {1 << 30, 4, 1 << 20, time.Second},
	} {
		for _, primary := range []bool{true, false} {
			synctest.Test(t, func(t *testing.T) {
				b := newTestLimiter(c.limit)
				b.primary.Store(primary)
				s := watchFake(b)
				s.grow(b.share(fullAbove) - b.used())
				end := time.Now().Add(2 * time.Minute)
				var load sync.WaitGroup
				for range c.writers {
					load.Go(func() {
						for time.Now().Before(end) && b.used() <= c.limit {
							if delay := timeWrite(t, b, tableFile); delay > time.Duration(c.writers)*longestWriteDelay {
								t.Errorf("%s: a write has held the inode lock for %s", name, delay)
							}
							s.grow(pg.BlockSize)
						}
					})
				}
				var peak int64
				for time.Now().Before(end) {
					time.Sleep(c.every)
					peak = max(peak, b.used())
					s.evict(c.evicted)
				}
				load.Wait()
				if peak > b.share(95) || peak < b.share(fullAbove) {
					t.Errorf("%s, primary %t: the mount has reached %d %% of its limit", name, primary, peak/b.share(1))
				}
			})
		}
	}
}

func TestReserveFollowsTheSmallerOfLimitAndDisk(t *testing.T) {
	const segment, size = 1000, 100_000
	b := newTestLimiter(size + 2*segment)
	b.segmentSize.Store(segment)
	for disk, want := range map[int64]int64{10 * size: 12_000 + 2*segment, size/2 + 2*segment: 6_000 + 2*segment} {
		if got := fusefs.Reserver(b).Reserve(disk); got != want {
			t.Errorf("%d bytes of %d are reserved, want %d", got, disk, want)
		}
	}
}

func TestCacheTakesWhatTheFilesLeave(t *testing.T) {
	b := newTestLimiter(1 << 30)
	s := watchFake(b)
	s.hot.Store(b.share(40))
	for _, c := range []struct{ files, cache int64 }{{10, 75}, {50, 35}, {67, cacheShare}} {
		s.files.Store(b.share(c.files))
		must(t, b.Write(nil, tableFile, 1))
		if got := s.capacity.Load(); got != b.share(c.cache) {
			t.Errorf("beside %d %% of files, the cache gets %d %%, want %d", c.files, got/b.share(1), c.cache)
		}
	}
}
