package objectstore

import (
	"errors"
	"testing"
	"time"
)

func TestStalls(t *testing.T) {
	var s stalls
	failed, start := errors.New("failed"), time.Now()
	for _, step := range []struct {
		second int
		seen   observation
		want   *Stall
	}{
		{0, observation{position: 1, patience: time.Minute}, nil},
		{59, observation{position: 2, patience: time.Minute}, nil},
		{118, observation{position: 2, patience: time.Minute}, nil},
		{119, observation{position: 2, patience: time.Minute}, &Stall{StageWAL, errNoAnswer, time.Minute, true}},
		{120, observation{position: 2}, nil}, // idle
		{900, observation{position: 2, err: failed}, &Stall{StageWAL, failed, 0, false}},
		{920, observation{position: 2, err: failed}, &Stall{StageWAL, failed, 20 * time.Second, true}},
		{921, observation{position: 3, patience: time.Minute}, nil},
	} {
		now := start.Add(time.Duration(step.second) * time.Second)
		s.observe(StageWAL, step.seen, now)
		if got := s.list(now); (step.want == nil) != (got == nil) || got != nil && got[0] != *step.want {
			t.Errorf("at %d s: %+v, want %+v", step.second, got, step.want)
		}
	}
}
