package sim

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"everpage/deploy/test/randtest"
	"everpage/deploy/test/sim/simpg"
)

var (
	scripts    = flag.String("scripts", "testdata/*", "pattern of the files that TestScripts plays")
	duration   = flag.Duration("for", 0, "real time during which TestSeeds starts further seeds")
	seeds      = flag.Uint64("seeds", 1, "minimum number of seeds that TestSeeds plays")
	days       = flag.Int("days", 0, "let each seed cover so many days, with a retention of one")
	allManaged = flag.Bool("managed", false, `let "everpage primary" run the primary in all seeds, and not in every third`)
	workers    = flag.Int("workers", runtime.GOMAXPROCS(0), "number of seeds that run at once")
	reports    = flag.String("reports", "../../../out/sim", "directory for the logs of failed scripts")
	keep       = flag.Bool("keep", false, "also keep the logs of scripts that pass")
	debug      = flag.Bool("debug", false, "log at the debug level")
	watchdog   = flag.Duration("watchdog", 2*time.Minute, "real time for which the simulated clock may stand still")
	disks      = flag.String("disks", "", "play the script in this process, with the nodes' disks in this directory")
)

func TestScripts(t *testing.T) {
	if *disks != "" {
		options := Options{Disks: *disks, Report: *reports, Watchdog: *watchdog}
		if *debug {
			options.Level = slog.LevelDebug
		}
		Play(t, *scripts, options)
		return
	}
	playFiles(t, *scripts)
}

// TestScripts_Slow plays the scripts that take more than about two seconds.
func TestScripts_Slow(t *testing.T) { playFiles(t, "testdata/slow/*") }

func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// playFiles plays the files that match a pattern, and ignores directories.
func playFiles(t *testing.T, pattern string) {
	simpg.Load(t)
	paths, err := filepath.Glob(pattern)
	if err != nil {
		t.Fatal(err)
	}
	paths = slices.DeleteFunc(paths, isDirectory)
	if len(paths) == 0 {
		t.Fatalf("no script matches %s", pattern)
	}
	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			t.Parallel()
			playInChild(t, path, newReport(t, filepath.Base(path)))
		})
	}
}

// TestSeeds plays consecutive seeds until both -seeds and -for are reached.
func TestSeeds(t *testing.T) {
	simpg.Load(t)
	first := randtest.SeedOr(t, 1)
	end := time.Now().Add(*duration)
	var begun, passed, faults atomic.Uint64
	var counting sync.Mutex
	takeOvers := tally{}
	var running sync.WaitGroup
	for range *workers {
		running.Go(func() {
			for {
				i := begun.Add(1) - 1
				if i >= *seeds && time.Now().After(end) {
					return
				}
				script := Generate(first+i, *allManaged || (first+i)%3 == 0)
				if *days > 0 {
					script = GenerateDays(first+i, *days)
				}
				name := fmt.Sprint("seed-", first+i)
				var summary string
				if t.Run(name, func(t *testing.T) { summary = playGenerated(t, name, script) }) {
					passed.Add(1)
					faults.Add(uint64(script.Faults()))
					counting.Lock()
					takeOvers.addSummary(summary)
					counting.Unlock()
				}
			}
		})
	}
	running.Wait()
	t.Logf("%d seeds with %d faults have passed; %s", passed.Load(), faults.Load(), takeOvers)
	if passed.Load() >= 10 && takeOvers[outcomeFollowed]+takeOvers[outcomeUnattended] == 0 {
		t.Error("no take-over has succeeded, so none was checked")
	}
}

// addSummary adds the counts at the end of a script's summary.
func (t tally) addSummary(summary string) {
	_, counts, _ := strings.Cut(summary, tallyPrefix)
	for count := range strings.SplitSeq(counts, ", ") {
		number, outcome, _ := strings.Cut(count, " ")
		if n, err := strconv.Atoi(number); err == nil {
			t[outcome] += n
		}
	}
}

func playGenerated(t *testing.T, name string, script Script) (summary string) {
	report := newReport(t, name)
	path := filepath.Join(report, "script")
	if err := os.WriteFile(path, []byte(script.String()), 0o644); err != nil {
		t.Fatal(err)
	}
	return playInChild(t, path, report)
}

// newReport returns a directory that outlasts a failed test.
func newReport(t *testing.T, name string) string {
	parent, err := filepath.Abs(*reports)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(parent, 0o755); err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp(parent, name+".")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() || *keep {
			t.Logf("the log is in %s", dir)
			return
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// playInChild runs this test binary again, since Play needs a process of its own.
func playInChild(t *testing.T, script, report string) (summary string) {
	script, err := filepath.Abs(script)
	if err != nil {
		t.Fatal(err)
	}
	args := []string{"-test.run=^TestScripts$", "-scripts=" + script, "-reports=" + report, "-disks=" + newDisks(t)}
	for _, name := range []string{"debug", "watchdog", "rewrite", "test.gocoverdir"} {
		args = append(args, fmt.Sprintf("-%s=%s", name, flag.Lookup(name).Value))
	}
	child := exec.CommandContext(t.Context(), os.Args[0], args...)
	// Few goroutines are runnable at any simulated instant, so a second thread would mostly spin.
	child.Env = append([]string{"GOMAXPROCS=1", "GOGC=300"}, os.Environ()...)
	output, err := child.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s\nrepeat it with: make sim SCRIPT=%s", err, output, script)
	}
	summary, _, _ = strings.Cut(string(output), "\n")
	cpu := child.ProcessState.UserTime() + child.ProcessState.SystemTime()
	t.Logf("%s; %.1f s of CPU", summary, cpu.Seconds())
	return summary
}

// newDisks prefers a file system in memory, where fsync takes no time.
func newDisks(t *testing.T) string {
	const memory, needed = "/dev/shm", 8 << 30
	var space syscall.Statfs_t
	if syscall.Statfs(memory, &space) != nil || space.Bavail*uint64(space.Bsize) < needed {
		return t.TempDir()
	}
	dir, err := os.MkdirTemp(memory, "everpage-sim-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}

func TestWatchdogReportsOnlyAClockThatStandsStill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ticks atomic.Int64
		var reported atomic.Bool
		go watch(context.Background(), &ticks, time.Minute, func(string) { reported.Store(true) })
		for range 10 {
			time.Sleep(50 * time.Second)
			ticks.Add(1)
		}
		if reported.Load() {
			t.Error("a slow clock was reported")
		}
		time.Sleep(70 * time.Second)
		if !reported.Load() {
			t.Error("a stopped clock was not reported")
		}
	})
}
