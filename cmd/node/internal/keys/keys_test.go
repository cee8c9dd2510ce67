package keys

import (
	"log/slog"
	"testing"
	"time"
)

func TestCertificateIsRenewedAfterAClockJump(t *testing.T) {
	k, err := Open(t.TempDir(), "node1", slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	if err := k.Make("main"); err != nil {
		t.Fatal(err)
	}
	for days, want := range map[int]bool{-1: true, 1: false, 365: true} {
		if due := k.untilRenewal(time.Now().AddDate(0, 0, days)) <= 0; due != want {
			t.Errorf("after a jump of %d days, the renewal is due: %t", days, due)
		}
	}
}
