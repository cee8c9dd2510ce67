package store_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"everpage/backup/store"
	"everpage/deploy/test/storetest"
)

func TestDeniedCallsEndSooner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for kind, endsSoon := range map[error]bool{store.ErrAuth: true, store.ErrUnavailable: false} {
			failing := &storetest.Faulty{Store: storetest.NewMemory(), Decide: func(op, name string) storetest.Fault {
				return storetest.Fault{Err: &store.Error{Op: op, Name: name, Kind: kind}}
			}}
			began := time.Now()
			_, err := store.ReadAll(t.Context(), &store.Retrying{Store: failing, For: time.Minute, DeniedFor: time.Second}, "a", 0, -1)
			if took := time.Since(began); !errors.Is(err, kind) || (took <= time.Second) != endsSoon {
				t.Errorf("%v: got %v after %s", kind, err, took)
			}
		}
	})
}
