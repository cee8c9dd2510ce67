package primary

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// fakeServer has only the methods that report its state.
type fakeServer struct {
	Server
	hung   []Part
	isOpen bool
}

func (s *fakeServer) IsOpen() bool { return s.isOpen }

func (s *fakeServer) Probe(ctx context.Context, part Part) error {
	if slices.Contains(s.hung, part) {
		<-ctx.Done()
	}
	return ctx.Err()
}

// countFor counts at each tick, and returns the last result.
func countFor(h *health, duration time.Duration, parts []Part) (stuck Part) {
	for range duration / healthTick {
		time.Sleep(healthTick)
		stuck = h.count(parts)
	}
	return stuck
}

func TestOnlyASilentPartGetsStuck(t *testing.T) {
	for _, c := range []struct {
		hung []Part
		want Part
	}{
		{nil, ""},
		{[]Part{PartServer}, PartServer},
		{[]Part{PartMount, PartServer}, PartMount},
		{Parts, PartDisk},
	} {
		synctest.Test(t, func(t *testing.T) {
			h := startProbes(t.Context(), &fakeServer{hung: c.hung})
			if got := countFor(h, stuckAfter-healthTick, Parts); got != "" {
				t.Errorf("with %q hung, the %s is stuck early", c.hung, got)
			}
			if got := countFor(h, healthTick, Parts); got != c.want {
				t.Errorf("with %q hung: got %q, want %q", c.hung, got, c.want)
			}
		})
	}
}

func TestSilenceCountsOnlyWhileItIsWatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startProbes(t.Context(), &fakeServer{hung: Parts})
		countFor(h, time.Minute, watched[paused])
		if got := h.silenceOf(PartServer); got != 0 {
			t.Errorf("a paused server was silent for %s", got)
		}
		time.Sleep(time.Hour) // the machine was suspended
		h.count(Parts)
		if got := h.silenceOf(PartServer); got != healthTick {
			t.Errorf("a gap has counted as %s", got)
		}
	})
}

func TestDiskIsBlamedAlthoughItsLastAnswerWasTheLatest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startProbes(t.Context(), &fakeServer{hung: Parts})
		countFor(h, probeEvery, Parts)
		h.heard(PartDisk)
		if got := countFor(h, stuckAfter-probeEvery, Parts); got != PartDisk {
			t.Errorf("got %q", got)
		}
	})
}

func TestSicknessRequiresATakeOverThatWouldHelp(t *testing.T) {
	const (
		none  = pb.HoldLockResponse_SUCCESSION_NONE
		own   = pb.HoldLockResponse_SUCCESSION_OWN_MACHINE
		spare = pb.HoldLockResponse_SUCCESSION_SPARE
	)
	for name, c := range map[string]struct {
		stuck                      Part
		succession                 pb.HoldLockResponse_Succession
		isExpired, kills, givesWay bool
	}{
		"nothing is stuck":         {succession: spare},
		"no take-over is possible": {stuck: PartServer, succession: none},
		"the nodes are silent":     {stuck: PartServer, succession: spare, isExpired: true},
		"a server, with a spare":   {stuck: PartServer, succession: spare, kills: true, givesWay: true},
		"a disk, with a spare":     {stuck: PartDisk, succession: spare, kills: true, givesWay: true},
		"a server, alone":          {stuck: PartServer, succession: own, kills: true},
		"a mount, alone":           {stuck: PartMount, succession: own, kills: true},
		"a disk, alone":            {stuck: PartDisk, succession: own},
	} {
		lock := lockState{succession: c.succession}
		if !c.isExpired {
			lock.validUntil = time.Now().Add(time.Hour)
		}
		if err := sicknessOf(c.stuck, lock); (err != nil) != c.kills || errors.Is(err, errGaveWay) != c.givesWay {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestEachOverrunDoublesTheLimitOfAStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p progress
		step := func(duration time.Duration, isLate bool) {
			t.Helper()
			end := p.beginStep()
			time.Sleep(duration)
			if p.isOverdue() != isLate {
				t.Errorf("a step of %s after %d overruns: overdue is %t", duration, p.overruns, !isLate)
			}
			end()
		}
		step(stepLimit, false)
		step(time.Hour, true)
		step(2*stepLimit, false)
		step(3*stepLimit, true)
		step(3*stepLimit, false)
		p.forgetOverruns()
		step(stepLimit+time.Second, true)
		p.awaitNodes()
		if p.isOverdue() {
			t.Error("a wait for the nodes is overdue")
		}
	})
}
