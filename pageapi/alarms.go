package pageapi

import (
	"sync"
	"time"
)

// This file lets the page reads of a client share one timer. An alarm is a function that is to run at a time, as with
// time.AfterFunc. Nearly all alarms are canceled, because the read is answered first.
//
// Setting a timer wakes another thread, which costs a good part of a cached read. So the shared timer is not touched
// when an alarm is canceled, or set for a later time. When it fires, it moves on to the earliest alarm that is left.

// alarm is what alarms calls back. fire must not block.
type alarm interface{ fire() }

// alarms is a set of pending alarms. The zero value is empty, and it is safe for concurrent use.
type alarms struct {
	mu    sync.Mutex
	due   map[alarm]time.Time
	timer *time.Timer
	next  time.Time // when timer fires, which is after no alarm; zero if it is not set
}

// set makes an alarm fire once, after a time.
func (s *alarms) set(a alarm, after time.Duration) {
	due := time.Now().Add(after)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.due == nil {
		s.due = map[alarm]time.Time{}
	}
	s.due[a] = due
	s.wakeBy(due)
}

// cancel removes an alarm. One that is already due may still fire.
func (s *alarms) cancel(a alarm) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.due, a)
}

// wakeBy makes the timer fire no later than at a time. s.mu must be held.
func (s *alarms) wakeBy(due time.Time) {
	if !s.next.IsZero() && !s.next.After(due) {
		return
	}
	s.next = due
	if s.timer == nil {
		s.timer = time.AfterFunc(time.Until(due), s.fireDue)
		return
	}
	s.timer.Reset(time.Until(due))
}

// fireDue fires the alarms that are due, and sets the timer for the others.
func (s *alarms) fireDue() {
	var ready []alarm
	s.mu.Lock()
	now := time.Now()
	s.next = time.Time{}
	for a, due := range s.due {
		if due.After(now) {
			s.wakeBy(due)
			continue
		}
		delete(s.due, a)
		ready = append(ready, a)
	}
	s.mu.Unlock()
	for _, a := range ready {
		a.fire()
	}
}
