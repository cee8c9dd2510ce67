package objectstore

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"everpage/backup"
	"everpage/cmd/node/internal/duty"
)

func TestStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p progress
		var board duty.Board
		failed, start := errors.New("failed"), time.Now()
		at := func(second int) time.Time { return start.Add(time.Duration(second) * time.Second) }
		for _, step := range []struct {
			second int
			seen   observation
			err    error
			since  time.Duration
			fault  bool
		}{
			{0, observation{advanced: at(0), patience: time.Minute}, nil, 0, false},
			{59, observation{advanced: at(58), patience: time.Minute}, nil, 0, false},
			{118, observation{advanced: at(58), patience: time.Minute}, nil, 0, false},
			{119, observation{advanced: at(58), patience: time.Minute}, errNoAnswer, time.Minute, true},
			{120, observation{advanced: at(58)}, nil, 0, false}, // idle
			{900, observation{advanced: at(58), err: failed}, failed, 0, false},
			{920, observation{advanced: at(58), err: failed}, failed, 20 * time.Second, true},
			{921, observation{advanced: at(921), patience: time.Minute}, nil, 0, false},
			{922, observation{advanced: at(921), err: backup.ErrConflict}, nil, 0, false},
			{940, observation{advanced: at(921), err: backup.ErrConflict}, backup.ErrConflict, 0, false},
		} {
			<-time.After(time.Until(at(step.second)))
			p.report(&board, duty.Archive, step.seen)
			got := board.List()[0]
			if got.Err != step.err || got.FailingFor != step.since || got.Fault() != step.fault || !got.LastSuccess.Equal(step.seen.advanced) {
				t.Errorf("got %+v, want %+v", got, step)
			}
		}
	})
}
