//go:build long

package e2e

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/s3test"
)

// background runs pgbench until the test stops it.
func background(t *testing.T, s *pgtest.Server, rate string) (stop func()) {
	return inBackground(t, func(ctx context.Context) {
		_, _ = s.Pgbench(ctx, "-n", "-c", "2", "-T", "600", "-R", rate) // ends when it is killed
	})
}

func wait(t *testing.T, d time.Duration) {
	t.Helper()
	select {
	case <-t.Context().Done():
		t.Fatal(t.Context().Err())
	case <-time.After(d):
	}
}

// TestStoreFaults: whatever the way to the store does to requests, nothing that was acknowledged is lost, nothing that a manifest names is missing, and what
// was left over is cleaned up.
func TestStoreFaults(t *testing.T) {
	t.Parallel()
	random := randtest.New(t)
	period := 4 * time.Second
	if text := os.Getenv("EVERPAGE_FAULT_PERIOD"); text != "" {
		var err error
		if period, err = time.ParseDuration(text); err != nil {
			t.Fatal(err)
		}
	}
	s3 := s3test.New(t, t.TempDir())
	noError(t, s3.Bucket("history"))
	proxy := s3test.NewProxy(t, s3)
	args := []string{"--archive-every", "200ms", "--backup-every", "1s", "--memtable-size", "1000000", "--gc-grace", "1s", "--wal-keep-size", "1"}
	n := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Env: s3.Env(),
		Args: append([]string{"--segment-blocks", "64", "--shards", "8", "--store", proxy.URL("history", "cluster")}, args...)})
	s := newPrimary(t)
	pgbench(t, s, "-i", "-s", "1")
	attach(t, n, s)
	first := caughtUp(t, n, s)
	stop := background(t, s, "60")
	var mu sync.Mutex
	chance := func(f s3test.Fault, percent int) func(*http.Request) s3test.Fault {
		return func(*http.Request) s3test.Fault {
			mu.Lock()
			defer mu.Unlock()
			if random.IntN(100) < percent {
				return f
			}
			return s3test.Fault{}
		}
	}
	faults := []struct {
		what string
		fn   func(*http.Request) s3test.Fault
	}{
		{"down", chance(s3test.Fault{Reset: true}, 100)},
		{"503", chance(s3test.Fault{Status: http.StatusServiceUnavailable}, 60)},
		{"slow", chance(s3test.Fault{Delay: 400 * time.Millisecond}, 100)},
		{"bodies cut short", chance(s3test.Fault{Truncate: true}, 50)},
		{"access denied", chance(s3test.Fault{Status: http.StatusForbidden}, 80)},
		{"answers lost", chance(s3test.Fault{Lost: true}, 30)},
	}
	faults = append(faults, struct {
		what string
		fn   func(*http.Request) s3test.Fault
	}{"all of it", func(r *http.Request) s3test.Fault {
		mu.Lock()
		which := random.IntN(3 * len(faults))
		mu.Unlock()
		if which < 6 {
			return faults[which].fn(r)
		}
		return s3test.Fault{}
	}})
	random.Shuffle(len(faults)-1, func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	for _, f := range faults {
		proxy.Decide(f.fn)
		_, before, _ := proxy.Seen()
		wait(t, period)
		n.Run(t.Context(), "gc", "--timeout", "2s") // may fail, must not hurt
		list := backupList(t, n)
		if _, after, _ := proxy.Seen(); after == before {
			t.Errorf("%s: no request was harmed", f.what)
		}
		t.Logf("%s: archive lag %d, %s; layers behind by %d, %s", f.what, list.Archive.Lag, list.Archive.Error, list.Lag, list.Error)
		proxy.Decide(nil)
		n.Run(t.Context(), "backup", "now")
	}
	stop()
	end := caughtUp(t, n, s)
	eventually(t, "the store has all", func() (bool, string) {
		r := n.Run(t.Context(), "backup", "now")
		l := backupList(t, n)
		archived := l.Archive.End >= end && l.Archive.Error == "" && len(l.Archive.Gaps) == 0
		return r.Code == 0 && archived && l.Error == "" && l.Branches[0].Newest >= end, fmt.Sprintf("%s %+v", r.Stderr, l)
	})
	n.Must(t, "verify")
	eventually(t, "nothing is left over", func() (bool, string) {
		n.Must(t, "gc")
		var v struct{ Notes []string }
		noError(t, n.JSON(t.Context(), &v, "verify"))
		return !strings.Contains(fmt.Sprint(v.Notes), "orphan"), fmt.Sprint(v.Notes)
	})
	want := recordedDigests(t, n, random, first, end, 3)
	// A new node takes the store from the running one, through the same way: each read is right, or an error.
	var again sync.Once
	harm := chance(s3test.Fault{Truncate: true}, 15)
	throttle := chance(s3test.Fault{Status: http.StatusServiceUnavailable}, 15)
	proxy.Decide(func(r *http.Request) (f s3test.Fault) {
		again.Do(func() { f = s3test.Fault{Reset: true} })
		if f == (s3test.Fault{}) {
			f = harm(r)
		}
		if f == (s3test.Fault{}) {
			f = throttle(r)
		}
		return f
	})
	cfg := nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "recovered"), Env: s3.Env(),
		Args: append([]string{"--node", "node2", "--recover", "--recover-force", "--store", proxy.URL("history", "cluster")}, args...)}
	fresh := nodetest.New(t, cfg) // it waits and tries again until it is up
	for at, sum := range want {
		eventually(t, "all pages are read", func() (bool, string) {
			got, _, err := fresh.Digest(t.Context(), at)
			if err == nil && got != sum {
				t.Fatalf("at %s all pages have the digest %x, it was %x", at, got, sum)
			}
			return err == nil, fmt.Sprint(err)
		})
	}
	proxy.Decide(nil)
	refused(t, n, 1, []string{"another cluster"}, "gc")
	refused(t, n, 1, []string{"another cluster"}, "backup", "now")
}

// TestPausedNodes: a leader sleeps at random moments while the others go on, upload and remove garbage; when it wakes up it changes nothing that isn't its own.
func TestPausedNodes(t *testing.T) {
	t.Parallel()
	random := randtest.New(t)
	s3 := s3test.New(t, t.TempDir())
	noError(t, s3.Bucket("history"))
	args := []string{"--store", s3.URL("history", "cluster"), "--archive-every", "200ms", "--backup-every", "1s", "--memtable-size", "1000000", "--gc-grace", "1s", "--dead-after", "60s"}
	c, err := nodetest.StartCluster(t.Context(), 3, nodetest.Config{Binary: everpage, Data: t.TempDir(), Env: s3.Env(), Args: append([]string{"--segment-blocks", "64"}, args...)},
		func(i int, c *nodetest.Config) {
			if i == 0 {
				c.Args = append(c.Args, "--shards", "8")
			}
		})
	noError(t, err)
	t.Cleanup(func() { c.Close() })
	s := newPrimary(t)
	pgbench(t, s, "-i", "-s", "1")
	attach(t, c.Nodes[0], s)
	ctx, cancel := context.WithTimeout(t.Context(), 5*patience)
	defer cancel()
	noError(t, c.Settled(ctx, 24))
	first := caughtUp(t, c.Nodes[0], s)
	stop := background(t, s, "60")
	for range 4 {
		wait(t, time.Duration(500+random.IntN(1500))*time.Millisecond)
		old := leaderOf(t, c.Nodes[0], c.Nodes)
		other := c.Nodes[(old+1)%3]
		stopped := make(chan struct{})
		go func() { // all at once: the leader is to be caught in the middle of something
			defer close(stopped)
			c.Nodes[old].Run(ctx, "backup", "now", "--timeout", "5s")
		}()
		wait(t, time.Duration(random.IntN(300))*time.Millisecond)
		noError(t, c.Nodes[old].Signal(syscall.SIGSTOP))
		eventually(t, "another node leads", func() (bool, string) {
			list, err := other.Members(ctx)
			for i, m := range list {
				if m.Leader && i != old {
					return true, ""
				}
			}
			return false, fmt.Sprintf("%+v %v", list, err)
		})
		leads := c.Nodes[leaderOf(t, other, c.Nodes)]
		eventually(t, "the new leader removes garbage", func() (bool, string) {
			r := leads.Run(ctx, "backup", "now", "--timeout", "20s")
			g := leads.Run(ctx, "gc", "--timeout", "20s") // of the nodes all but the one that sleeps, and the store
			away := fmt.Sprintf("garbage collection failed on node%d: the node does not respond", old+1)
			isPartial := g.Code == 1 && strings.Contains(g.Stderr, away) && strings.Contains(g.Stdout, "objects in the object store removed")
			return g.Code == 0 || isPartial, r.Stderr + g.Stdout + g.Stderr
		})
		noError(t, c.Nodes[old].Signal(syscall.SIGCONT))
		c.Nodes[old].Run(ctx, "gc", "--timeout", "5s")
		<-stopped
	}
	stop()
	end := caughtUp(t, c.Nodes[0], s)
	leader := leaderOf(t, c.Nodes[0], c.Nodes)
	eventually(t, "the store has all", func() (bool, string) {
		var errs string
		for _, n := range c.Nodes { // each uploads its shards, the leader what is small
			errs += n.Run(ctx, "backup", "now", "--timeout", "20s").Stderr
		}
		l := backupList(t, c.Nodes[leader])
		return len(l.Branches) == 1 && l.Branches[0].Newest >= end && l.Archive.End >= end && len(l.Archive.Gaps) == 0, fmt.Sprintf("%s %+v", errs, l)
	})
	c.Nodes[leader].Must(t, "verify")
	want := recordedDigests(t, c.Nodes[leader], random, first, end, 3)

	// The whole cluster sleeps, and somebody recovers from its store. Awake again it finds that it is no longer the one that writes there.
	for _, n := range c.Nodes {
		noError(t, n.Signal(syscall.SIGSTOP))
	}
	fresh := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "recovered"), Env: s3.Env(), Args: append([]string{"--node", "fresh", "--recover"}, args...)})
	for _, n := range c.Nodes {
		noError(t, n.Signal(syscall.SIGCONT))
	}
	pgbench(t, s, "-n", "-c", "2", "-t", "100")
	eventually(t, "the former cluster is refused", func() (bool, string) {
		l := leaderOf(t, c.Nodes[0], c.Nodes)
		g := c.Nodes[l].Run(ctx, "gc", "--timeout", "10s")
		b := c.Nodes[l].Run(ctx, "backup", "now", "--timeout", "20s")
		return strings.Contains(g.Stderr, "another cluster") && strings.Contains(b.Stderr, "another cluster"), g.Stderr + b.Stderr
	})
	last := caughtUp(t, fresh, s)
	eventually(t, "the new cluster's backup is up to date", func() (bool, string) {
		r := fresh.Run(ctx, "backup", "now", "--timeout", "20s")
		l := backupList(t, fresh)
		return r.Code == 0 && l.Branches[0].Newest >= last, fmt.Sprintf("%s %+v", r.Stderr, l)
	})
	fresh.Must(t, "gc")
	fresh.Must(t, "verify")
	compareDigests(t, fresh, want)
}

// leaderOf is which node leads, as one of them sees it.
func leaderOf(t *testing.T, ask *nodetest.Node, nodes []*nodetest.Node) (leader int) {
	t.Helper()
	eventually(t, "a node leads", func() (bool, string) {
		list, err := ask.Members(t.Context())
		for i, m := range list {
			if m.Leader && m.Alive && i < len(nodes) {
				leader = i
				return true, ""
			}
		}
		return false, fmt.Sprintf("%+v, %v", list, err)
	})
	return leader
}
