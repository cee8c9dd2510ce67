package pageapi

import (
	"testing"
	"testing/synctest"
	"time"
)

// testAlarm receives the times at which it fires.
type testAlarm chan time.Time

func (a testAlarm) fire() { a <- time.Now() }

func TestAlarmsFireOnTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s alarms
		for range 2 { // the second time, the timer has run out
			began := time.Now()
			late, canceled, early := make(testAlarm, 2), make(testAlarm, 2), make(testAlarm, 2)
			s.set(late, time.Minute)
			s.set(canceled, time.Millisecond)
			s.cancel(canceled)
			s.set(early, time.Second)
			time.Sleep(time.Hour)
			if len(late) != 1 || len(canceled) != 0 || len(early) != 1 {
				t.Fatalf("the alarms fired %d, %d and %d times, want 1, 0 and 1", len(late), len(canceled), len(early))
			}
			for a, want := range map[testAlarm]time.Duration{early: time.Second, late: time.Minute} {
				if got := (<-a).Sub(began); got != want {
					t.Errorf("an alarm fired after %s, want %s", got, want)
				}
			}
		}
	})
}
