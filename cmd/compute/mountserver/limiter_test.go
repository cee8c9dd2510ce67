package mountserver

import (
	"errors"
	"fmt"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"everpage/cluster/mountmode"
	"everpage/pageapi"
	"everpage/wal/pg"
)

const (
	startupPID, archiverPID = 1, 2
	untilSignal             = time.Minute + time.Millisecond
)

func walFile(timeline, number int) string { return fmt.Sprintf("pg_wal/%08X%016X", timeline, number) }

// standbyBudget returns the budget of a standby that has received segment 9, and replays another one.
func standbyBudget(replaying int, percent int64, last outcome) testLimiter {
	b := newTestLimiter(1 << 30)
	b.Open(nil, "standby.signal", startupPID, true)
	b.Open(nil, walFile(1, replaying), startupPID, false)
	b.Open(nil, walFile(1, 1), startupPID, false) // for a prepared transaction
	_ = b.Write(nil, walFile(1, 9), 1)
	b.Open(nil, walFile(1, 9), archiverPID, false)
	watchFake(b).grow(b.share(percent) - b.used())
	b.passed(last)
	return b
}

func TestWhoWaits(t *testing.T) {
	type action func(testLimiter, <-chan struct{}) error
	write := func(path string) action {
		return func(b testLimiter, cancel <-chan struct{}) error { return b.Write(cancel, path, pg.BlockSize) }
	}
	read := func(pid uint32) action {
		return func(b testLimiter, cancel <-chan struct{}) error {
			b.Open(cancel, walFile(1, 4), pid, false)
			return nil
		}
	}
	manyPages := func(b testLimiter, _ <-chan struct{}) (err error) {
		for range 10_000 {
			err = errors.Join(err, b.Write(nil, "base/5/16384", pg.BlockSize))
		}
		return err
	}
	splitPage := func(b testLimiter, _ <-chan struct{}) error {
		return errors.Join(b.Write(nil, "base/5/16384", 640), b.Write(nil, "base/5/16384", pg.BlockSize-640))
	}
	receive := write(walFile(1, 10))
	for name, c := range map[string]struct {
		do        action
		replaying int
		percent   int64
		last      outcome
		want      time.Duration
		err       error
	}{
		"replay is paused, with room":      {receive, 3, 65, exhausted, 0, nil},
		"replay is paused, without room":   {receive, 3, 75, exhausted, untilSignal, nil},
		"replay needs the WAL":             {receive, 9, 95, exhausted, 0, nil},
		"the nodes are away, with room":    {receive, 9, 80, stalled, 0, nil},
		"the nodes are away, without room": {receive, 9, 95, stalled, untilSignal, nil},
		"a checkpoint is needed":           {read(startupPID), 3, 95, exhausted, checkpointDelay, nil},
		"replay can finish":                {read(startupPID), 3, 95, stalled, longestReplayDelay, nil},
		"a promotion can finish":           {write(walFile(2, 10)), 9, 95, stalled, 0, nil},
		"WAL can be archived":              {read(archiverPID), 3, 120, stalled, 0, nil},
		"a checkpoint can finish":          {write("global/pg_control"), 3, 120, stalled, 0, nil},
		"pages wait for eviction":          {write("base/5/16384"), 3, 95, progressing, longestWriteDelay, nil},
		"a split page waits once":          {splitPage, 3, 95, progressing, longestWriteDelay, nil},
		"a shutdown can finish":            {manyPages, 3, 95, stalled, longestPageDelay + longestWriteDelay, nil},
		"a login can finish":               {write("base/5/pg_internal.init.7"), 3, 95, stalled, 0, nil},
		"nothing can be evicted":           {write("base/5/16384"), 3, 95, exhausted, 0, nil},
		"stranded, with room":              {receive, 9, 80, stranded, 0, nil},
		"stranded, without room":           {receive, 3, 95, stranded, 0, syscall.ENOSPC},
		"stranded, and started again":      {write("postmaster.pid"), 3, 95, stranded, 0, syscall.ENOSPC},
		"the limit no longer holds":        {receive, 3, 120, lifted, 0, nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := standbyBudget(c.replaying, c.percent, c.last)
			cancel := make(chan struct{})
			defer time.AfterFunc(untilSignal, func() { close(cancel) }).Stop()
			began := time.Now()
			err := c.do(b, cancel)
			if waited := time.Since(began); waited != c.want || !errors.Is(err, c.err) {
				t.Errorf("%s: %v after %s, want %v after %s", name, err, waited, c.err, c.want)
			}
		})
	}
}

func TestFirstPosition(t *testing.T) {
	for from := pg.LSN(11); from <= 21; from++ {
		want := from % 21 // beyond the end
		got, err := firstPosition(10, 20, func(at pg.LSN) (bool, error) { return at >= from, nil })
		if got != want || err != nil {
			t.Errorf("got %s, want %s; error: %v", got, want, err)
		}
	}
}

func TestOnlyALastingLossStrands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		expired := fmt.Errorf("cannot evict: %w", pageapi.Errorf(pageapi.OutOfWindow, "below the horizon"))
		var e evictor
		for i, c := range []struct {
			err  error
			want bool
		}{{errNodesBehind, false}, {errNodesBehind, false}, {expired, false}, {expired, true}, {nil, false}, {errDiverged, false}, {errDiverged, true}} {
			if got := e.isStranded(c.err); got != c.want {
				t.Errorf("pass %d with %v: %t", i, c.err, got)
			}
			time.Sleep(strandedAfter)
		}
	})
}

func TestBufferedWritersWaitBeforeTheirBatches(t *testing.T) {
	for percent, want := range map[int64]struct{ writer, batch bool }{80: {false, false}, 86: {true, false}, 94: {true, true}} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestLimiter(1 << 30)
			b.mode = mountmode.Disposable
			b.primary.Store(true)
			watchFake(b).grow(b.share(percent) - b.used())
			began := time.Now()
			slowDown := b.WriteBack(tableFile, pg.BlockSize)
			if batch := time.Since(began) > 0; batch != want.batch || slowDown != want.writer || b.Buffer(tableFile) != want.writer {
				t.Errorf("at %d %%: the batch waits: %t; the writer does: %t", percent, batch, slowDown)
			}
		})
	}
}
