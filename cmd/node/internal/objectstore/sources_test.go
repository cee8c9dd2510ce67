package objectstore

import (
	"context"
	"fmt"
	"hash/crc32"
	"log/slog"
	"testing"
	"time"

	"everpage/backup/store"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
)

func TestPurgeWithoutObjectStore(t *testing.T) {
	c := startCluster(t, "host=primary")
	for _, add := range []*command.AddSource{{Name: "gone", ID: "1", Purging: true}, {Name: "removed", ID: "2"}} {
		add.Hosts = []string{c.ID()}
		propose(t, c, add)
	}
	propose(t, c.Source("2"), &command.RemoveSource{})
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- PurgeSources(ctx, c, nil, nil, slog.New(slog.DiscardHandler)) }()
	_, err := c.Until(ctx, func(s *cluster.State) bool { return len(s.Sources) < 2 })
	stop()
	<-done
	if left := c.State().Sources; err != nil || len(left) != 1 || left[0].Name != "removed" {
		t.Errorf("%d sources are left, %v", len(left), err)
	}
}

// An older release would recover the default source alone from a root that it can read.
func TestNamedSourceWaitsForTheNewRootFormat(t *testing.T) {
	ctx := t.Context()
	home, err := OpenBackend(ctx, BackendOptions{URL: "file://" + t.TempDir(), Data: t.TempDir(), BackedUp: func() bool { return false }})
	if err != nil {
		t.Fatal(err)
	}
	named := home.For(fsm.SourceInfo{Name: "billing", ID: "1"})
	for _, format := range []int{2, 3} {
		body := fmt.Appendf(nil, `{"Format":%d}`, format)
		body = fmt.Appendf(body, "\n%08x\n", crc32.Checksum(body, crc32.MakeTable(crc32.Castagnoli)))
		if err := home.encrypted.Put(ctx, fmt.Sprintf("root/%016x-%016x", 1, format), store.Bytes(body)); err != nil {
			t.Fatal(err)
		}
		if err := named.checkFormat(ctx); (err == nil) != (format == 3) || home.checkFormat(ctx) != nil {
			t.Errorf("the newest root has format %d: %v", format, err)
		}
	}
}

func TestIdleSourceIsCollectedDaily(t *testing.T) {
	var idle idleness
	s, now := &cluster.State{Manifests: []fsm.Manifest{{Name: "a"}}}, time.Now()
	passes := func(hours int) (n int) {
		for range hours {
			if now = now.Add(time.Hour); !idle.skips(s, now) {
				idle.collected(s, now)
				n++
			}
		}
		return n
	}
	if n := passes(settlingPasses + 48); n != settlingPasses+2 {
		t.Errorf("%d collections in two idle days", n)
	}
	s = &cluster.State{Manifests: []fsm.Manifest{{Name: "b"}}}
	if n := passes(10); n != settlingPasses {
		t.Errorf("%d collections after an upload", n)
	}
}
