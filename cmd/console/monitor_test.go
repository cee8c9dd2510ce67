package console

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// steadyCluster prints the status of a node that takes 1,000 bytes of WAL a second, and counts its calls by source.
type steadyCluster struct {
	began time.Time
	mu    sync.Mutex
	calls map[string]int
}

func (c *steadyCluster) ask(_ context.Context, w io.Writer, args ...string) error {
	source := "shop"
	if name, given := strings.CutPrefix(args[1], "--source="); given {
		source = name
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.calls[source]++
	if source == "unknown" {
		return errors.New("no such source")
	}
	end := 1000 + 1000*int(time.Since(c.began).Seconds())
	_, err := fmt.Fprintf(w, `{"source": %q, "follow": {"timeline": 1, "primary_lsn": "0/%X"}, "nodes": [{"name": "node1", "condition": "up"}]}`, source, end)
	return err
}

// takeCalls returns the calls about a source since it was last asked.
func (c *steadyCluster) takeCalls(source string) int {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	defer delete(c.calls, source)
	return c.calls[source]
}

func startMonitor(t *testing.T) (*monitor, *steadyCluster) {
	cluster := &steadyCluster{began: time.Now(), calls: map[string]int{}}
	m := newMonitor(cluster.ask)
	go m.run(t.Context())
	return m, cluster
}

func mustWatch(t *testing.T, m *monitor, source string, after int64) []sample {
	t.Helper()
	synctest.Wait()
	got, err := m.watch(t.Context(), source, after)
	if err != nil {
		t.Fatal(err)
	}
	return got.Samples
}

func TestMonitorKeepsAnHourWithoutABrowser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _ := startMonitor(t)
		time.Sleep(2 * time.Hour)
		for _, name := range []string{"", "shop"} {
			samples := mustWatch(t, m, name, 0)
			if len(samples) != 361 || samples[0].Time != time.Now().Add(-time.Hour).UnixMilli() || samples[360].WALRate != 1000 {
				t.Fatalf("source %q has %d samples", name, len(samples))
			}
			if newer := mustWatch(t, m, name, samples[358].Time); len(newer) != 2 {
				t.Errorf("got %d newer samples, want 2", len(newer))
			}
		}
	})
}

func TestBrowsersShareTheStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, cluster := startMonitor(t)
		cluster.takeCalls("shop")
		for range 20 {
			time.Sleep(3 * time.Second)
			for range 5 {
				mustWatch(t, m, "shop", 0)
			}
		}
		if got := cluster.takeCalls("shop"); got != 20 {
			t.Errorf("five browsers caused %d calls in a minute, want 20", got)
		}
	})
}

func TestMonitorForgetsOtherSources(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, cluster := startMonitor(t)
		mustWatch(t, m, "billing", 0)
		if _, err := m.watch(t.Context(), "unknown", 0); err == nil {
			t.Error("an unknown source has a status")
		}
		time.Sleep(time.Hour + time.Minute)
		if billing, unknown := cluster.takeCalls("billing"), cluster.takeCalls("unknown"); billing != 361 || unknown != 1 {
			t.Errorf("got %d and %d calls, want 361 and 1", billing, unknown)
		}
	})
}

func TestSampleBetween(t *testing.T) {
	at := func(seconds int64, nodes ...nodeReading) *reading {
		return &reading{Nodes: nodes, Follow: &followReading{Timeline: 2}, at: time.Unix(seconds, 0)}
	}
	up := func(name string, uptime, readable uint64, reads *pageReads) nodeReading {
		return nodeReading{Name: name, Condition: "up", Uptime: uptime, Durable: readable, Readable: readable, PageReads: reads}
	}
	some := &pageReads{Pages: 100, Seconds: 1, Within: []uint64{0, 100, 100, 100}}
	more := &pageReads{Pages: 300, Seconds: 1.002, Within: []uint64{0, 296, 296, 300}}
	before := at(10, up("steady", 50, 1000, some), up("restarted", 50, 1000, some), up("older", 50, 1000, nil), up("dead", 50, 1000, some))
	now := at(12, up("steady", 52, 5000, more), up("restarted", 1, 4000, more), up("older", 52, 5000, nil), up("new", 9, 0, more),
		nodeReading{Name: "dead", Condition: "not responding"})

	got := sampleBetween(before, now)
	if got.WALRate != 2000 || got.Lag != 1000 || got.PageRate != 100 || !slices.Equal(got.Silent, []string{"dead"}) {
		t.Errorf("got %+v", got)
	}
	// The 198th of 200 pages is halfway through the bucket from 16 to 64 µs.
	if math.Abs(*got.MeanLatency-10e-6) > 1e-9 || math.Abs(*got.P99Latency-32e-6) > 1e-9 {
		t.Errorf("got a mean of %g and a p99 of %g", *got.MeanLatency, *got.P99Latency)
	}
	if idle := sampleBetween(now, at(14, up("steady", 54, 3000, more))); idle.WALRate != 0 || idle.MeanLatency != nil {
		t.Errorf("after a step back without reads, got %+v", idle)
	}
}
