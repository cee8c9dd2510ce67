package accidents

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"everpage/wal/pg"
)

// options has a model in which the commit at LSN 1 is routine. It calls during in each search.
func options(t *testing.T, during func(context.Context) error) Options {
	return Options{
		Routine: func(ctx context.Context, _ uint32, _, _ pg.LSN) (map[pg.LSN]bool, error) {
			return map[pg.LSN]bool{1: true}, during(ctx)
		},
		Turn: make(chan struct{}, 1), File: filepath.Join(t.TempDir(), "queue"),
		Scale: func(d time.Duration) time.Duration { return d }, Log: slog.New(slog.DiscardHandler),
	}
}

func succeed(context.Context) error { return nil }

func hang(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func runFor(t *testing.T, c *Counter, d time.Duration, want uint64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	if err := c.Run(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatal(err)
	}
	if got := c.Counts()["drop"]; got != want {
		t.Errorf("%d drops are counted, want %d", got, want)
	}
}

func TestUnjudgedLossesCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fail := func(context.Context) error { return errors.New("no pages") }
		for _, during := range []func(context.Context) error{fail, hang, func(context.Context) error { panic("bug") }} {
			c := New(options(t, during))
			c.Add(0, 1, 1)
			runFor(t, c, time.Hour, 1)
		}
		c := New(options(t, succeed))
		for range maxWaiting + 3 {
			c.Add(0, 1, 1)
		}
		runFor(t, c, time.Hour, 3)
	})
}

func TestRestartDuringSearch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for want, killed := range map[uint64]bool{1: false, 2: true} {
			opt := options(t, hang)
			c := New(opt)
			c.Add(0, 1, 1)
			c.Add(0, 1, 2)
			runFor(t, c, minPause+judgeTimeout/2, 0)
			if !killed {
				c.Save()
			}
			opt.Routine = options(t, succeed).Routine
			runFor(t, New(opt), time.Hour, want)
			runFor(t, New(opt), time.Hour, 0)
		}
	})
}

func TestSearchesBackOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c *Counter
		var seconds []float64
		start := time.Now()
		c = New(options(t, func(context.Context) error {
			seconds = append(seconds, time.Since(start).Seconds())
			time.Sleep(2 * time.Second)
			if len(seconds) < 3 {
				c.Add(0, 1, 1)
			}
			return nil
		}))
		c.Add(0, 1, 1)
		runFor(t, c, time.Hour, 0)
		if want := []float64{60, 262, 464}; !slices.Equal(seconds, want) {
			t.Errorf("the searches began after %v seconds, want %v", seconds, want)
		}
	})
}
