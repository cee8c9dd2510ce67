package syncrep

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestWatchFollowsTheLastLook(t *testing.T) {
	for setting, want := range map[string]bool{
		"":                     true,
		"other":                true,
		"NODE1":                false,
		"*":                    false,
		"ANY 1 (other, node1)": false,
		"other, node1":         false,
	} {
		w := NewWatch("node1")
		w.Observe("")
		w.Observe(setting)
		if got := w.Asynchronous(); got != want {
			t.Errorf("%q: asynchronous is %t", setting, got)
		}
	}
}

func TestWatchNeedsARecentLook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := NewWatch("node1")
		if w.Asynchronous() {
			t.Error("asynchronous before the first look")
		}
		w.Observe("")
		w.Forget()
		if w.Asynchronous() {
			t.Error("asynchronous by a look before the connection")
		}
		w.Observe("")
		time.Sleep(answerLasts)
		if w.Asynchronous() {
			t.Error("asynchronous although the looks have ended")
		}
	})
}
