//go:build long

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// longestWait bounds what users notice of an upgrade: how long one commit that a node must confirm, or one page read, may take while a node restarts.
const longestWait = 30 * time.Second

// TestRollingUpgrade replaces three nodes of an earlier release in turn, under load. Synchronous commits and reads
// continue, and pages do not change. A downgrade of one node then works, or is refused with a reason. The cluster of 0.2
// also gets a second source.
func TestRollingUpgrade(t *testing.T) {
	t.Run("before 0.2", func(t *testing.T) { testRollingUpgrade(t, releaseBefore(t, betweenReleases), mayRefuseDowngrade) })
	t.Run("0.2", func(t *testing.T) { testRollingUpgrade(t, releaseBefore(t, "0.2"), addsSource) })
	t.Run("0.3", func(t *testing.T) { testRollingUpgrade(t, releaseBefore(t, "0.3"), allowsDowngrade) })
	t.Run("0.3 sources", func(t *testing.T) { testRollingSources(t, releaseBefore(t, "0.3")) })
	t.Run("0.4", func(t *testing.T) { testRollingUpgrade(t, releaseBefore(t, "0.4"), allowsDowngrade) })
	t.Run("0.4 sources", func(t *testing.T) { testRollingSources(t, releaseBefore(t, "0.4")) })
	t.Run("0.5", func(t *testing.T) { testRollingUpgrade(t, releaseBefore(t, "0.5"), allowsDowngrade) })
	t.Run("0.5 sources", func(t *testing.T) { testRollingSources(t, releaseBefore(t, "0.5")) })
	t.Run("0.5 mounted primary", func(t *testing.T) { testReleasedPrimary(t, releaseBefore(t, "0.5"), 3) })
	t.Run("0.5 small replica", func(t *testing.T) { testReleasedReplica(t, releaseBefore(t, "0.5"), 3) })
	t.Run("0.6", func(t *testing.T) { testRollingUpgrade(t, releaseBefore(t, "0.6"), allowsDowngrade) })
	t.Run("0.6 sources", func(t *testing.T) { testRollingSources(t, releaseBefore(t, "0.6")) })
	t.Run("0.6 mounted primary", func(t *testing.T) { testReleasedPrimary(t, releaseBefore(t, "0.6"), 3) })
	t.Run("0.6 small replica", func(t *testing.T) { testReleasedEviction(t, releaseBefore(t, "0.6"), 3) })
	t.Run("0.6 second copy", func(t *testing.T) { testReleasedCopy(t, releaseBefore(t, "0.6"), 3) })
	t.Run("0.7", func(t *testing.T) { testRollingUpgrade(t, releaseBefore(t, "0.7"), allowsDowngrade) })
	t.Run("0.7 sources", func(t *testing.T) { testRollingSources(t, releaseBefore(t, "0.7")) })
	t.Run("0.7 mounted primary", func(t *testing.T) { testReleasedPrimary(t, releaseBefore(t, "0.7"), 3) })
	t.Run("0.7 small replica", func(t *testing.T) { testReleasedReplica(t, releaseBefore(t, "0.7"), 3) })
	t.Run("0.7 second copy", func(t *testing.T) { testReleasedCopy(t, releaseBefore(t, "0.7"), 3) })
	t.Run("0.7 small primary", func(t *testing.T) { testReleasedSmallPrimary(t, releaseBefore(t, "0.7"), 3) })
	t.Run("0.7 pending take-over", func(t *testing.T) { testReleasedTakeOver(t, releaseBefore(t, "0.7"), 3) })
	t.Run("0.8", func(t *testing.T) { testRollingUpgrade(t, releaseBefore(t, "0.8"), allowsDowngrade) })
	t.Run("0.8 sources", func(t *testing.T) { testRollingSources(t, releaseBefore(t, "0.8")) })
	t.Run("0.8 mounted primary", func(t *testing.T) { testReleasedPrimary(t, releaseBefore(t, "0.8"), 3) })
	t.Run("0.8 small replica", func(t *testing.T) { testReleasedReplica(t, releaseBefore(t, "0.8"), 3) })
	t.Run("0.8 second copy", func(t *testing.T) { testReleasedCopy(t, releaseBefore(t, "0.8"), 3) })
	t.Run("0.8 small primary", func(t *testing.T) { testReleasedSmallPrimary(t, releaseBefore(t, "0.8"), 3) })
	t.Run("0.8 pending take-over", func(t *testing.T) { testReleasedTakeOver(t, releaseBefore(t, "0.8"), 3) })
}

// upgradeEnd is what follows the upgrade of the last node.
type upgradeEnd int

const (
	mayRefuseDowngrade upgradeEnd = iota
	allowsDowngrade
	addsSource // after a downgrade and another upgrade
)

func testRollingUpgrade(t *testing.T, before string, end upgradeEnd) {
	secondSource := end == addsSource
	s := newPrimary(t, map[string]string{"synchronous_commit": "local", "synchronous_standby_names": "ANY 1 (node1, node2, node3)"})
	if _, err := s.Pgbench(t.Context(), "-i", "-q", "-s", "1"); err != nil {
		t.Fatal(err)
	}
	s.MustSQL(t, "postgres", "create table log (i bigint)")

	args := []string{"--segment-blocks", "16", "--shards", "8", "--dead-after", "1m"}
	c, err := nodetest.StartCluster(t.Context(), 3, nodetest.Config{Binary: before, Data: t.TempDir(), Args: args}, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	attach(t, c.Nodes[0], s)
	settle := func() {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		if err := c.Settled(ctx, 3*8); err != nil {
			t.Fatal(err)
		}
	}
	settle()
	at := caughtUp(t, c.Nodes[0], s)
	want, pages, err := c.Nodes[0].Digest(t.Context(), at)
	if err != nil {
		t.Fatal(err)
	}

	var later *laterSource
	if secondSource {
		later = newLaterSource(t, c, s, before)
	}

	load := startLoad(t, s)
	commits := repeat(t, "commits", func(ctx context.Context, i int) error {
		_, err := s.SQL(ctx, "postgres", fmt.Sprintf("set synchronous_commit = on; insert into log values (%d)", i))
		return err
	})
	client, err := nodetest.Client(strings.Split(c.Addresses(), ",")...)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	accounts := forkOf(t, s, "pgbench_accounts")
	reads := repeat(t, "reads", func(ctx context.Context, i int) error {
		_, err := client.Pages(ctx, pageapi.Position{LSN: at}, accounts, []pg.BlockNumber{pg.BlockNumber(i * 37 % 1600)}, make([]byte, pg.BlockSize))
		return err
	})

	for i, n := range c.Nodes {
		if secondSource {
			later.checkRefused()
		}
		if err := n.Stop(); err != nil {
			t.Fatalf("node%d of the release before does not stop in order: %v", i+1, err)
		}
		n.SetBinary(everpage)
		if err := n.StartAgain(t.Context()); err != nil {
			t.Fatalf("node%d does not start with this release: %v", i+1, err)
		}
		settle()
		caughtUp(t, n, s)
		for j, other := range c.Nodes {
			if got, _, err := other.Digest(t.Context(), at); err != nil || got != want {
				t.Fatalf("node%d, after node%d was upgraded: other pages at %s than before (%v)", j+1, i+1, at, err)
			}
		}
	}
	t.Logf("%d pages at %s stayed what they were", pages, at)

	last := c.Nodes[2]
	if err := last.Stop(); err != nil {
		t.Fatal(err)
	}
	last.SetBinary(before)
	if err := last.StartAgain(t.Context()); err == nil {
		settle()
		t.Log("a node goes back to the release before")
		if secondSource {
			later.checkRefused()
		}
	} else if strings.Contains(err.Error(), "newer release") && end == mayRefuseDowngrade { // a refused source must leave the way back open
		t.Logf("a node does not go back, and says so: %v", err)
	} else {
		t.Errorf("a node that goes back to the release before fails: %v", err)
	}
	last.Kill9()
	last.SetBinary(everpage)
	if err := last.StartAgain(t.Context()); err != nil {
		t.Fatal(err)
	}
	if secondSource {
		settle()
		later.add()
		settle()
		if got, _, err := last.Digest(t.Context(), at); err != nil || got != want {
			t.Errorf("beside a second source: other pages at %s than before (%v)", at, err)
		}
	}
	commits.stop(t)
	reads.stop(t)
	load.stop()
	s.MustSQL(t, "postgres", "alter system set synchronous_standby_names = ''", "select pg_reload_conf()")
	compareStopped(t, c.Nodes[0], s)
}

// TestRollingUpgradeEnds: a day after an upgrade the page store takes the new format. Pages of both formats are the primary's, also after a recovery from the object store.
func TestRollingUpgradeEnds(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	s, data, objects := newPrimary(t, nil), filepath.Join(t.TempDir(), "node"), "file://"+t.TempDir()
	s.MustSQL(t, "postgres", "create table t as select i, repeat('x', 80) from generate_series(1, 20000) i")
	n := nodetest.New(t, nodetest.Config{Binary: releaseBefore(t, betweenReleases), Data: data, Args: []string{"--store", objects, "--segment-blocks", "16"}})
	attach(t, n, s)
	n.Must(t, "backup", "now")
	for _, c := range []struct{ hour, format string }{{"1h", "everpage store 3"}, {"20ms", "everpage store 4"}} {
		n.Kill9()
		n = nodetest.New(t, nodetest.Config{Binary: everpage, Data: data, Command: []string{self}, Env: []string{hourEnv + "=" + c.hour}, Args: []string{"--store", objects}})
		eventually(t, c.format, func() (bool, string) {
			b, _ := os.ReadFile(filepath.Join(data, "store", "FORMAT"))
			return strings.HasPrefix(string(b), c.format), string(b)
		})
		s.MustSQL(t, "postgres", "checkpoint", "update t set i = -i where random() < 0.01")
		caughtUp(t, n, s)
		n.Must(t, "backup", "now")
	}
	n.Kill9()
	n = nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Args: []string{"--store", objects, "--recover"}})
	caughtUp(t, n, s)
	compareStopped(t, n, s)
}

// betweenReleases is a commit between 0.1 and 0.2 that still writes the page store format of 0.1.
const betweenReleases = "6a5914b79f0d"

// releaseBefore returns the path of the binary of an earlier version or commit.
func releaseBefore(t *testing.T, version string) string {
	built, err := exec.CommandContext(t.Context(), "../package/before.sh", version).Output()
	if err != nil {
		t.Fatalf("build the release before: %v\n%s", err, stderrOf(err))
	}
	return strings.TrimSpace(string(built))
}

// repeated is something that users do all the time, and that must not fail.
type repeated struct {
	what    string
	cancel  context.CancelFunc
	done    chan struct{}
	times   int
	longest time.Duration
	err     error
}

func repeat(t *testing.T, what string, do func(ctx context.Context, i int) error) *repeated {
	ctx, cancel := context.WithCancel(t.Context())
	r := &repeated{what: what, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(r.done)
		for ctx.Err() == nil {
			began := time.Now()
			short, end := context.WithTimeout(ctx, longestWait)
			err := do(short, r.times)
			end()
			if ctx.Err() != nil {
				return
			}
			if err != nil {
				r.err = fmt.Errorf("number %d, after %s: %w", r.times, time.Since(began), err)
				return
			}
			r.times++
			r.longest = max(r.longest, time.Since(began))
		}
	}()
	t.Cleanup(func() { cancel(); <-r.done })
	return r
}

// stop ends it and fails the test if it had failed.
func (r *repeated) stop(t *testing.T) {
	t.Helper()
	r.cancel()
	<-r.done
	if r.err != nil || r.times < 100 {
		t.Errorf("%s: %d went well, then %v", r.what, r.times, r.err)
	}
	t.Logf("%d %s, the longest took %s", r.times, r.what, r.longest.Round(time.Millisecond))
}

func stderrOf(err error) string {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return string(exit.Stderr)
	}
	return ""
}
