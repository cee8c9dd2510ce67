package mountserver

import (
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestUnreplayed(t *testing.T) {
	const segment = 16 << 20
	for _, c := range []struct {
		receiver, startup string
		want              int64
	}{
		{"postgres: walreceiver streaming 0/5000010", "postgres: startup recovering 000000010000000000000003", 2*segment + 16},
		{"postgres: 15/main: walreceiver streaming 2/01000000", "postgres: 15/main: startup recovering 0000000A00000001000000FF waiting", 2 * segment},
		{"postgres: walreceiver streaming 0/5000000", "postgres: startup waiting for 000000010000000000000005", 0},
		{"postgres: walreceiver streaming 0/5000000", "postgres: startup", 0},
		{"postgres: walreceiver", "postgres: startup recovering 000000010000000000000003", 0},
		{"postgres: walreceiver streaming 0/5000000", "", 0},
	} {
		if got := unreplayed(c.receiver, c.startup, segment); got != c.want {
			t.Errorf("%q and %q: %d bytes, want %d", c.receiver, c.startup, got, c.want)
		}
	}
}

func TestWhoWaitsAtTheWAL(t *testing.T) {
	const startup, near, far, checkpointer = 1, 2, 3, 4
	const untilSignal = time.Minute + time.Millisecond
	titles := map[uint32]string{
		startup:      "postgres: startup recovering 000000010000000000000003",
		near:         "postgres: walreceiver streaming 0/5000000",
		far:          "postgres: walreceiver streaming 0/15000000",
		checkpointer: "postgres: checkpointer",
	}
	for name, c := range map[string]struct {
		pid     uint32
		percent int64
		last    outcome
		want    time.Duration
	}{
		"there is room":             {near, 50, stalled, 0},
		"replay is paused":          {far, 50, progressing, untilSignal},
		"the nodes are away":        {near, 80, stalled, untilSignal},
		"a checkpoint is needed":    {near, 80, exhausted, checkpointDelay},
		"a promotion can finish":    {startup, 80, stalled, longestReplayDelay},
		"old WAL can be removed":    {checkpointer, 120, stalled, 0},
		"the limit no longer holds": {far, 120, lifted, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newBudget(1<<30, t.TempDir())
			b.titleOf = func(pid uint32) string { return titles[pid] }
			b.segmentSize.Store(16 << 20)
			b.OpenWAL(nil, startup)
			b.measured(b.share(c.percent), 0)
			b.passed(c.last)
			cancel := make(chan struct{})
			defer time.AfterFunc(untilSignal, func() { close(cancel) }).Stop()
			began := time.Now()
			b.OpenWAL(cancel, c.pid)
			if waited := time.Since(began); waited != c.want {
				t.Errorf("%s: waited %s, want %s", name, waited, c.want)
			}
		})
	}
}

// WAL that arrives during a long pass counts at once, and a pass that freed nothing admits only a little.
func TestWritesWaitNearTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		b := newBudget(1<<20, dir)
		b.measured(b.share(50), 0)
		b.passed(exhausted)
		if err := os.WriteFile(dir+"/segment", make([]byte, b.share(40)), 0o600); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		for _, want := range []time.Duration{0, longestPageDelay} {
			began := time.Now()
			b.Write(int(b.share(2)), true)
			if waited := time.Since(began); waited != want {
				t.Errorf("waited %s, want %s", waited, want)
			}
		}
	})
}
