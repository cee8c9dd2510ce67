package backup

// These tests never end if a goroutine waits for a sync.Mutex or a sync.Once, because the bubble's clock stops then.

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"everpage/backup/store"
	"everpage/deploy/test/storetest"
	"everpage/wal/retry"
)

type silentListing struct{ store.Store }

func (silentListing) List(ctx context.Context, _ string, _ func(store.Info) error) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestWaitForAnotherCheckOfTheOwnerEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		owner := &Owner{Store: silentListing{storetest.NewMemory()}, ID: "a"}
		go func() { _ = owner.Check(t.Context()) }()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := owner.Check(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("the second check gave %v", err)
		}
	})
}

func TestWaitForAnotherDownloadSharesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cache := newExtents()
		downloads := 0
		download := func() ([]byte, error) {
			downloads++
			return []byte("x"), retry.Sleep(t.Context(), time.Second)
		}
		var readers sync.WaitGroup
		for range 3 {
			readers.Go(func() {
				b, err := cache.get(extentKey{"object", 0, 1}, download)
				if string(b) != "x" || err != nil {
					t.Errorf("got %q, %v", b, err)
				}
			})
		}
		readers.Wait()
		if downloads != 1 {
			t.Errorf("%d downloads", downloads)
		}
	})
}
