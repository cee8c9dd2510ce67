//go:build long

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/deploy/test/nodetest"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// longestWait bounds what users notice of an upgrade: how long one commit that a node must confirm, or one page read, may take while a node restarts.
const longestWait = 30 * time.Second

// TestRollingUpgrade replaces the three nodes of release 0.8 in turn.
func TestRollingUpgrade(t *testing.T) {
	release := releaseBefore(t, "0.8")
	t.Run("load", func(t *testing.T) { testRollingUpgrade(t, release) })
	t.Run("sources", func(t *testing.T) { testRollingSources(t, release) })
	t.Run("mounted primary", func(t *testing.T) { testReleasedPrimary(t, release, 3) })
	t.Run("small replica", func(t *testing.T) { testReleasedReplica(t, release, 3) })
	t.Run("second copy", func(t *testing.T) { testReleasedCopy(t, release, 3) })
	t.Run("small primary", func(t *testing.T) { testReleasedSmallPrimary(t, release, 3) })
	t.Run("pending take-over", func(t *testing.T) { testReleasedTakeOver(t, release, 3) })
}

// testRollingUpgrade checks that synchronous commits and reads continue, that pages do not change, and that a node can
// be downgraded afterwards.
func testRollingUpgrade(t *testing.T, before string) {
	s := newPrimary(t, map[string]string{"synchronous_commit": "local", "synchronous_standby_names": "ANY 1 (node1, node2, node3)"})
	pgbench(t, s, "-i", "-q", "-s", "1")
	s.MustSQL(t, "postgres", "create table log (i bigint)")

	args := []string{"--segment-blocks", "16", "--shards", "8", "--dead-after", "1m"}
	c, err := nodetest.StartCluster(t.Context(), 3, nodetest.Config{Binary: before, Data: t.TempDir(), Args: args}, nil)
	noError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	attach(t, c.Nodes[0], s)
	settle := func() {
		t.Helper()
		noError(t, c.Settled(withPatience(t), 3*8))
	}
	settle()
	at := caughtUp(t, c.Nodes[0], s)
	want, pages, err := c.Nodes[0].Digest(t.Context(), at)
	noError(t, err)

	stopLoad := startLoad(t, s)
	commits := repeat(t, "commits", func(ctx context.Context, i int) error {
		_, err := s.SQL(ctx, "postgres", fmt.Sprintf("set synchronous_commit = on; insert into log values (%d)", i))
		return err
	})
	client, err := nodetest.Client(strings.Split(c.Addresses(), ",")...)
	noError(t, err)
	defer client.Close()
	accounts := forkOf(t, s, "pgbench_accounts")
	reads := repeat(t, "reads", func(ctx context.Context, i int) error {
		_, err := client.Pages(ctx, pageapi.Position{LSN: at}, accounts, []pg.BlockNumber{pg.BlockNumber(i * 37 % 1600)}, make([]byte, pg.BlockSize))
		return err
	})

	for i, n := range c.Nodes {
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
	noError(t, last.Stop())
	last.SetBinary(before)
	noError(t, last.StartAgain(t.Context()))
	settle()
	last.Kill9()
	last.SetBinary(everpage)
	noError(t, last.StartAgain(t.Context()))
	commits.stop(t)
	reads.stop(t)
	stopLoad()
	s.MustSQL(t, "postgres", "alter system set synchronous_standby_names = ''", "select pg_reload_conf()")
	compareStopped(t, c.Nodes[0], s)
}

// TestUpgradeFromBefore08 has a node refuse running peers of an earlier release, and upgrades them after all have stopped.
func TestUpgradeFromBefore08(t *testing.T) {
	for _, version := range []string{"0.2", "0.7"} {
		t.Run(version, func(t *testing.T) {
			old, s := releaseBefore(t, version), newPrimary(t)
			c, err := nodetest.StartCluster(t.Context(), 3, nodetest.Config{Binary: old, Data: t.TempDir(), Args: []string{"--shards", "8"}}, nil)
			noError(t, err)
			t.Cleanup(func() { _ = c.Close() })
			attach(t, c.Nodes[0], s)
			noError(t, c.Settled(withPatience(t), 3*8))

			first := c.Nodes[0]
			noError(t, first.Stop())
			first.SetBinary(everpage)
			if err := first.StartAgain(t.Context()); err == nil || !strings.Contains(err.Error(), "stop all nodes") {
				t.Fatalf("beside nodes of %s: %v", version, err)
			}
			first.SetBinary(old)
			noError(t, first.StartAgain(t.Context()))
			s.MustSQL(t, "postgres", "create table t as select generate_series(1, 10000)")
			caughtUp(t, first, s)

			var starts errgroup.Group
			for _, n := range c.Nodes {
				noError(t, n.Stop())
				n.SetBinary(everpage)
			}
			for _, n := range c.Nodes {
				starts.Go(func() error { return n.StartAgain(t.Context()) })
			}
			noError(t, starts.Wait())
			noError(t, c.Settled(withPatience(t), 3*8))
			first.Must(t, "keep", "add", "upgraded")
			compareStopped(t, first, s)
		})
	}
}

// releaseBefore returns the path of the binary of an earlier version or commit.
func releaseBefore(t *testing.T, version string) string {
	built, err := exec.CommandContext(t.Context(), "../package/before.sh", version).Output()
	if err != nil {
		t.Fatalf("build the release before: %v\n%s", err, stderrOf(err))
	}
	return strings.TrimSpace(string(built))
}

// upgradeNode stops a node, and starts it again with this release.
func upgradeNode(t *testing.T, n *nodetest.Node) {
	t.Helper()
	noError(t, n.Stop())
	n.SetBinary(everpage)
	noError(t, n.StartAgain(t.Context()))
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
