package mountserver

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestLastingRefusalIsAProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refused := errors.New("refused")
		var r remote
		for i, step := range []struct {
			pause         time.Duration
			refusals      int
			read, problem error
		}{
			{0, refusalAttempts - 1, nil, nil},
			{0, refusalAttempts, refused, refused},
			{time.Minute, 0, nil, refused},
			{refusalReported, 0, nil, nil},
		} {
			time.Sleep(step.pause)
			attempts := 0
			err := r.withRetries(t.Context(), func() error {
				attempts++
				if attempts <= step.refusals {
					return refused
				}
				return nil
			})
			if !errors.Is(err, step.read) || !errors.Is(r.problem(), step.problem) {
				t.Errorf("step %d: the read returned %v, and the problem is %v", i, err, r.problem())
			}
		}
	})
}
