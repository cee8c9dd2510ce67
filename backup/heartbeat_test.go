package backup

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"everpage/backup/store"
)

func TestOwnerIsLive(t *testing.T) {
	beat := func(ctx context.Context, h *Heartbeat) error { return h.Beat(ctx) }
	idle := func(context.Context, *Heartbeat) error { return nil }
	archiveWAL := func(ctx context.Context, h *Heartbeat) error {
		return h.Owner.Store.Put(ctx, walDir+"1/00000001/000000010000000000000001", store.Bytes([]byte("WAL")))
	}
	for _, c := range []struct {
		name, observer string
		before, during func(context.Context, *Heartbeat) error
		live           bool
	}{
		{name: "dead", before: beat, during: idle},
		{name: "one heartbeat missed", before: beat, during: beat, live: true},
		{name: "own heartbeat", observer: "a", before: beat, during: beat},
		{name: "first heartbeat", before: idle, during: beat, live: true},
		{name: "earlier release", before: idle, during: archiveWAL, live: true},
		{name: "dead earlier release", before: archiveWAL, during: idle},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := store.NewMemory()
				h := &Heartbeat{Owner: ownerOf(s, "a")}
				if err := c.before(t.Context(), h); err != nil {
					t.Fatal(err)
				}
				acted := make(chan error, 1)
				time.AfterFunc(2*HeartbeatEvery, func() { acted <- c.during(t.Context(), h) })
				began := time.Now()
				live, err := OwnerIsLive(t.Context(), s, c.observer)
				if err != nil || live != c.live || time.Since(began) > 20*time.Second {
					t.Errorf("live: %v, %v, after %s", live, err, time.Since(began))
				}
				if err := <-acted; err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func TestHeartbeatNoticesChanges(t *testing.T) {
	ctx := t.Context()
	s := store.NewMemory()
	former := &Heartbeat{Owner: ownerOf(s, "a")}
	leader := &Heartbeat{Owner: ownerOf(s, "a")}
	for _, h := range []*Heartbeat{former, former, leader, leader} {
		if err := h.Beat(ctx); err != nil {
			t.Fatal(err)
		}
	}
	names, err := namesWithPrefixes(ctx, s, heartbeatPrefix)
	if err != nil || len(names) != 1 {
		t.Fatalf("heartbeats: %q, %v", names, err)
	}
	if err := s.Delete(ctx, names[0]); err != nil {
		t.Fatal(err)
	}
	if err := leader.Beat(ctx); !errors.Is(err, ErrHeartbeatLost) {
		t.Errorf("in a store that was set back: %v", err)
	}
	if err := ownerOf(s, "b").Take(ctx); err != nil {
		t.Fatal(err)
	}
	if err := leader.Beat(ctx); !errors.Is(err, ErrTaken) {
		t.Errorf("in a store that was taken: %v", err)
	}
}
