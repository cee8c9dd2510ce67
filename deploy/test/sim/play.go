package sim

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/pprof"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"

	"everpage/deploy/test/randtest"
	"everpage/deploy/test/sim/simnet"
	"everpage/deploy/test/sim/simpg"
	"everpage/wal/retry"
)

// Options configures [Play].
type Options struct {
	Disks    string        // directory for the nodes' disks
	Report   string        // directory for the nodes' log and, after a failure, the script and all stacks
	Level    slog.Level    // of the log
	Watchdog time.Duration // real time for which the simulated clock may stand still
}

// Play plays the script in a datadriven file. That has one directive, "play", whose input is the events.
//
// A process can play only one script, because libraries keep channels in global pools, and a channel belongs to one
// bubble. A failed check exits the process, because a cluster that hangs cannot be stopped.
func Play(t *testing.T, path string, opt Options) {
	seedChance(randtest.Seed(t))
	directives := 0
	datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
		directives++
		if d.Cmd != "play" || directives > 1 {
			d.Fatalf(t, "a file has one directive, which is play")
		}
		return simulate(t, d.Input, opt)
	})
	if directives == 0 {
		t.Fatalf("%s has no script", path)
	}
}

// simulate plays events in a bubble, and returns what they print.
func simulate(t *testing.T, events string, opt Options) (output string) {
	recording := simpg.Load(t)
	logFile, err := os.Create(filepath.Join(opt.Report, "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer logFile.Close()
	played := &transcript{dir: opt.Report}
	var ticks atomic.Int64
	go watch(t.Context(), &ticks, opt.Watchdog, played.fail)

	now := time.Now().Round(0)
	synctest.Test(t, func(*testing.T) {
		time.Sleep(time.Until(now)) // the bubble starts in 2000, but files have real times
		ctx, cancel := context.WithCancel(context.Background())
		lines := &logWatch{}
		log := slog.New(slog.NewTextHandler(io.MultiWriter(logFile, lines), &slog.HandlerOptions{Level: opt.Level}))
		w := &world{ctx: ctx, dir: opt.Disks, log: log, logWatch: lines, recording: recording, played: played, network: simnet.New()}
		w.background.Go(func() {
			for retry.Sleep(ctx, time.Second) == nil {
				ticks.Add(1)
			}
		})
		output = w.play(events)
		fmt.Printf("simulated %s; %s; %s\n", time.Since(now).Round(time.Second), w.readCounts(), w.countTakeOvers())
		w.close(cancel)
	})
	return output
}

// watch runs outside the bubble, and fails if its clock stands still. That happens while a goroutine spins, or waits
// for a mutex whose holder waits for time to pass.
func watch(ctx context.Context, ticks *atomic.Int64, limit time.Duration, fail func(string)) {
	const looks = 10
	seen, unchanged := ticks.Load(), 0
	for retry.Sleep(ctx, limit/looks) == nil {
		if now := ticks.Load(); now != seen {
			seen, unchanged = now, 0
			continue
		}
		unchanged++
		if unchanged == looks {
			fail(fmt.Sprintf("the simulation hangs: its clock has stood still for %s", limit))
			return
		}
	}
}

// transcript has the events that have begun so far.
type transcript struct {
	dir string

	mu     sync.Mutex
	events []string
}

func (t *transcript) add(event string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.events = append(t.events, event)
}

// fail prints a failure with the script that led to it, saves the stacks, and exits the process.
func (t *transcript) fail(message string) {
	t.mu.Lock() // never unlocked, so only the first failure is reported
	fmt.Printf("FAILURE: %s\n\n%s\n", message, Script(t.events))
	var stacks strings.Builder
	err := pprof.Lookup("goroutine").WriteTo(&stacks, 2)
	if err == nil {
		err = os.WriteFile(filepath.Join(t.dir, "stacks"), []byte(stacks.String()), 0o644)
	}
	if err != nil {
		fmt.Println("could not save the stacks:", err)
	}
	os.Exit(1)
}
