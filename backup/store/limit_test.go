package store_test

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"everpage/backup/store"
	"everpage/deploy/test/storetest"
)

// TestLimit: uploads and downloads share the rate; what one second may take is free at first.
func TestLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := store.NewRate(1000).Limit(storetest.NewMemory())
		began := time.Now()
		body := bytes.Repeat([]byte("x"), 3000)
		if err := s.Put(t.Context(), "a", store.Bytes(body)); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began).Round(time.Millisecond); took != 2*time.Second {
			t.Errorf("3000 bytes took %v at 1000 a second", took)
		}
		if got, err := store.ReadAll(t.Context(), s, "a", 0, -1); err != nil || !bytes.Equal(got, body) {
			t.Fatalf("%d bytes: %v", len(got), err)
		}
		if took := time.Since(began).Round(time.Millisecond); took != 5*time.Second {
			t.Errorf("6000 bytes took %v at 1000 a second", took)
		}
	})
}

func TestRateIsShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rate, began := store.NewRate(1000), time.Now()
		for range 4 {
			if err := rate.Limit(storetest.NewMemory()).Put(t.Context(), "a", store.Bytes(make([]byte, 1000))); err != nil {
				t.Fatal(err)
			}
		}
		if took := time.Since(began).Round(time.Millisecond); took != 3*time.Second {
			t.Errorf("4000 bytes to four stores took %v at 1000 a second", took)
		}
	})
}
