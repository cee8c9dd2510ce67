//go:build long

package e2e

import (
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// TestThousandClients: 1,000 clients are killed while they read, beside 1,000 idle streams and a client that never
// reads its answers. Another client reads at 80 % at least of the rate that it has beside as many well-behaved ones.
// Both loads take turns, so that what else the machine does hits both.
func TestThousandClients(t *testing.T) {
	n, http, rel := clientsNode(t)
	const waves, clients = 5, 200
	wave := func(bad bool) time.Duration {
		t.Helper()
		if bad {
			idle := badClients{Address: n.Address(), Conns: 10, Idle: 100}.start(t)
			defer func() { _ = idle.Process.Kill() }()
			silent := badClients{Address: n.Address(), Rel: rel, Conns: 1, Unread: 40}.start(t)
			defer func() { _ = silent.Process.Kill() }()
		}
		done := readBeside(t, n, rel)
		load := badClients{Address: n.Address(), Rel: rel, Conns: clients, Reading: true}.start(t)
		end := syscall.SIGTERM
		if bad {
			end = syscall.SIGKILL
		}
		noError(t, load.Process.Signal(end))
		r := <-done
		if r.err != nil {
			t.Fatalf("another client's read: %v", r.err)
		}
		return r.took
	}
	wave(false) // the first one warms up
	var good, bad []time.Duration
	for range waves {
		good, bad = append(good, wave(false)), append(bad, wave(true))
	}
	t.Logf("the same reads take %s beside well-behaved clients, %s beside bad ones", good, bad)
	slices.Sort(good)
	slices.Sort(bad)
	if rate := good[waves/2].Seconds() / bad[waves/2].Seconds(); rate < 0.8 {
		t.Errorf("beside bad clients others read at %.0f %% of the rate that they have beside good ones", 100*rate)
	}
	if peak := peakMemory(t, n.Pid()); peak > 512 {
		t.Errorf("the node had %d MiB in memory", peak)
	} else {
		t.Logf("the node had %d MiB in memory at most", peak)
	}
	eventually(t, "what clients had is free", func() (bool, string) {
		m := metrics(t, http)
		return m["bytes"] == 0 && m["streams"] == 0 && m["connections"] == 0, fmt.Sprint(m)
	})
}

type readResult struct {
	took time.Duration
	err  error
}

// readBeside reads the same batches of pages each time, while others do something else.
func readBeside(t *testing.T, n *nodetest.Node, rel pg.RelFork) <-chan readResult {
	out := make(chan readResult, 1)
	go func() {
		c, err := pageapi.NewClient([]string{n.Address()})
		if err != nil {
			out <- readResult{err: err}
			return
		}
		defer c.Close()
		began := time.Now()
		for range 400 {
			if _, err = c.Pages(t.Context(), pageapi.Position{}, rel, make([]pg.BlockNumber, pageapi.MaxBatch), make([]byte, pageapi.MaxBatch*pg.BlockSize)); err != nil {
				break
			}
		}
		out <- readResult{time.Since(began), err}
	}()
	return out
}
