package retry

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestTickersTickTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, first := time.Now(), NewTicker(time.Second)
		defer first.Stop()
		time.Sleep(300 * time.Millisecond)
		second := NewTicker(time.Second)
		for want := time.Second; want <= 3*time.Second; want += time.Second {
			<-first.C
			<-second.C
			if got := time.Since(began); got != want {
				t.Fatalf("both have ticked after %s, want %s", got, want)
			}
		}
		second.Stop()
		time.Sleep(time.Minute)
		if len(second.C) > 0 {
			t.Error("a stopped ticker has ticked")
		}
	})
}
