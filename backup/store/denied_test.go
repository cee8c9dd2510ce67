package store

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestDeniedCallsEndSooner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for kind, endsSoon := range map[error]bool{ErrAuth: true, ErrUnavailable: false} {
			failing := &Faulty{Store: NewMemory(), Decide: func(op, name string) Fault {
				return Fault{Err: &Error{Op: op, Name: name, Kind: kind}}
			}}
			began := time.Now()
			_, err := ReadAll(t.Context(), &Retrying{Store: failing, For: time.Minute, DeniedFor: time.Second}, "a", 0, -1)
			if took := time.Since(began); !errors.Is(err, kind) || (took <= time.Second) != endsSoon {
				t.Errorf("%v: got %v after %s", kind, err, took)
			}
		}
	})
}
