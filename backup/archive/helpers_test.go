package archive_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/waltest"
)

// orderedStore fails a test if the archive has a gap after any upload.
type orderedStore struct {
	store.Store
	t *testing.T
	b *waltest.Builder
}

func (s orderedStore) Put(ctx context.Context, name string, body store.Body) error {
	if err := s.Store.Put(ctx, name, body); err != nil {
		return err
	}
	inv, err := archive.List(ctx, s.Store, archive.ID{SystemID: s.b.Options().SystemID, SegmentSize: s.b.Options().SegmentSize})
	if err != nil {
		return err
	}
	if gaps := inv.Gaps(1, s.b.Base()); len(gaps) > 0 {
		s.t.Errorf("after %s: %v", name, gaps)
	}
	return nil
}

// withHelpers gives an archiver helpers that behave as their names say. calls counts how often one was asked.
func withHelpers(opt *archive.Options, s *spool, names ...string) (calls func(string) int) {
	var mu sync.Mutex
	counts := map[string]int{}
	common := *opt
	opt.Helpers = func() []string { return append([]string{archive.Self}, names...) }
	opt.Delegate = func(ctx context.Context, helper string, start pg.LSN, await func() error) (int64, error) {
		mu.Lock()
		counts[helper]++
		mu.Unlock()
		own := common
		switch helper {
		case "slow":
			if err := retry.Sleep(ctx, 3*time.Second); err != nil {
				return 0, err
			}
		case "dead":
			return 0, errors.New("connection refused")
		case "stuck":
			<-ctx.Done()
			return 0, ctx.Err()
		case "other store":
			own.Store = storetest.NewMemory()
		}
		size, err := archive.New(own).Help(ctx, s, start, await)
		if helper == "lost response" {
			return 0, errors.New("connection reset")
		}
		return size, err
	}
	return func(helper string) int {
		mu.Lock()
		defer mu.Unlock()
		return counts[helper]
	}
}

func TestHelpersKeepTheArchiveInOrder(t *testing.T) {
	b := someWAL(rand.New(rand.NewPCG(1, 1)), 12<<20)
	for helper, works := range map[string]bool{"slow": true, "dead": false, "stuck": false, "other store": false, "lost response": false} {
		t.Run(helper, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, m := newSpool(b), orderedStore{storetest.NewMemory(), t, b}
				opt := options(t, m, b)
				calls := withHelpers(&opt, s, helper, "good")
				run(t, opt, s, func(a *archive.Archiver) {
					s.grow(b.End())
					time.Sleep(time.Minute)
					if st := a.Status(); st.Segments != 12 || st.Err != nil {
						t.Errorf("the status is %+v", st)
					}
				})
				readBack(t, m, opt, b, b.Base(), b.End())
				// Two of a helper's segments can be under way when the first fails.
				if n := calls(helper); n == 0 || (n == 4) != works || calls("good") < 4 {
					t.Errorf("it was asked %d times, and the good helper %d times", n, calls("good"))
				}
			})
		})
	}
}

// WAL is archived within Options.Every of its arrival, whenever a segment ends and whatever its helper does.
func TestHelpersDoNotDelayTheArchive(t *testing.T) {
	b := someWAL(rand.New(rand.NewPCG(1, 1)), 6<<20)
	for _, helper := range []string{"slow", "stuck"} {
		for _, perSecond := range []pg.LSN{120_000, 130_000, 400_000, 3_500_000} {
			synctest.Test(t, func(t *testing.T) {
				s := newSpool(b)
				opt := options(t, storetest.NewMemory(), b)
				calls := withHelpers(&opt, s, helper)
				run(t, opt, s, func(a *archive.Archiver) {
					for second := range pg.LSN(60) {
						s.grow(min(b.End(), b.Base()+(second+1)*perSecond))
						synctest.Sleep(time.Second)
						if second < 10 {
							continue
						}
						if due := min(b.End(), b.Base()+(second-9)*perSecond); a.Status().End < due {
							t.Errorf("%s, %d bytes a second: the archive ends at %s, before %s", helper, perSecond, a.Status().End, due)
						}
					}
				})
				if calls(helper) == 0 {
					t.Errorf("%s, %d bytes a second: the helper was never asked", helper, perSecond)
				}
			})
		}
	}
}

func TestBurstAfterAPauseIsShared(t *testing.T) {
	b := someWAL(rand.New(rand.NewPCG(1, 1)), 6<<20)
	synctest.Test(t, func(t *testing.T) {
		s := newSpool(b)
		opt := options(t, storetest.NewMemory(), b)
		calls := withHelpers(&opt, s, "good")
		run(t, opt, s, func(*archive.Archiver) {
			s.grow(b.Base() + 8192)
			time.Sleep(time.Hour)
			s.grow(b.End())
			time.Sleep(time.Second)
		})
		if n := calls("good"); n != 3 {
			t.Errorf("the helper got %d of 6 segments", n)
		}
	})
}

func TestHelperThatKeepsFailingIsReported(t *testing.T) {
	b := someWAL(rand.New(rand.NewPCG(1, 1)), 12<<20)
	synctest.Test(t, func(t *testing.T) {
		s := newSpool(b)
		opt := options(t, storetest.NewMemory(), b)
		calls := withHelpers(&opt, s, "other store", "good")
		run(t, opt, s, func(a *archive.Archiver) {
			for round := pg.LSN(1); round <= 4; round++ {
				time.Sleep(time.Hour)
				s.grow(b.Base() + (round-1)*(3<<20) + 8192) // the first WAL after a pause is due at once
				time.Sleep(time.Second)
				s.grow(min(b.End(), b.Base()+round*(3<<20)))
				time.Sleep(time.Second)
				if err := a.FailingHelpers(); (err != nil) != (round == 4) {
					t.Fatalf("after %d failures: %v", calls("other store"), err)
				}
			}
			if text := a.FailingHelpers().Error(); !strings.Contains(text, "other store") || strings.Contains(text, "good") {
				t.Error(text)
			}
			time.Sleep(time.Hour)
			if err := a.FailingHelpers(); err != nil {
				t.Errorf("when it may be tried again: %v", err)
			}
		})
	})
}
