package simnet

// This file has deadlines, where the zero time means never, and a cheap way to wait for them.

import (
	"sync"
	"time"
)

func passed(deadline time.Time) bool {
	return !deadline.IsZero() && time.Until(deadline) <= 0
}

// alarm calls a function at a deadline or earlier. It is never postponed, so a deadline that moves with every message
// rarely touches the timer. If it rings too early, its owner sets it again.
type alarm struct {
	mu    *sync.Mutex // guards the alarm, and is held while it rings
	ring  func()
	next  time.Time
	timer *time.Timer
}

// ringBy makes the alarm ring no later than a deadline. The caller holds mu.
func (a *alarm) ringBy(deadline time.Time) {
	if deadline.IsZero() || (!a.next.IsZero() && !a.next.After(deadline)) {
		return
	}
	a.next = deadline
	if a.timer != nil {
		a.timer.Reset(time.Until(deadline))
		return
	}
	a.timer = time.AfterFunc(time.Until(deadline), func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.next = time.Time{}
		a.ring()
	})
}
