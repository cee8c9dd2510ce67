package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"everpage/backup/store"
	"everpage/deploy/test/storetest"
)

func TestOwnerIsLive(t *testing.T) {
	beat := func(ctx context.Context, h *Heartbeat) error { return h.Beat(ctx) }
	plain := func(ctx context.Context, h *Heartbeat) error {
		if err := h.Owner.Check(ctx); err != nil {
			return err
		}
		return h.put(ctx, heartbeatPrefix+"a-"+rand.Text())
	}
	plainSuccessor := func(ctx context.Context, h *Heartbeat) error {
		return h.Owner.Store.Put(ctx, heartbeatPrefix+"b-"+rand.Text(), store.Bytes([]byte("b")))
	}
	taken := func(ctx context.Context, h *Heartbeat) error {
		return errors.Join(h.Beat(ctx), ownerOf(h.Owner.Store, "b").Take(ctx))
	}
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
		{name: "release 0.5", before: plain, during: plain, live: true},
		{name: "dead release 0.5", before: plain, during: idle},
		{name: "upgrade", before: plain, during: beat, live: true},
		{name: "recovered by release 0.5", before: taken, during: plainSuccessor, live: true},
		{name: "earlier release", before: idle, during: archiveWAL, live: true},
		{name: "dead earlier release", before: archiveWAL, during: idle},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := storetest.NewMemory()
				h := &Heartbeat{Owner: ownerOf(s, "a")}
				if err := c.before(t.Context(), h); err != nil {
					t.Fatal(err)
				}
				acted := make(chan error, 1)
				time.AfterFunc(2*HeartbeatInterval, func() { acted <- c.during(t.Context(), h) })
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
	s := storetest.NewMemory()
	former := &Heartbeat{Owner: ownerOf(s, "a")}
	leader := &Heartbeat{Owner: ownerOf(s, "a")}
	for _, h := range []*Heartbeat{former, former, leader, leader} {
		if err := h.Beat(ctx); err != nil {
			t.Fatal(err)
		}
	}
	names, err := listHeartbeats(ctx, s, "a")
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

// markedStore keeps a delete marker for each deletion, as a versioned bucket does.
type markedStore struct {
	store.Store
	markers []string
	passed  int // the most markers that one listing had to pass
}

func (m *markedStore) Delete(ctx context.Context, name string) error {
	m.markers = append(m.markers, name)
	return m.Store.Delete(ctx, name)
}

func (m *markedStore) List(ctx context.Context, prefix string, fn func(store.Info) error) error {
	passed := 0
	for _, name := range m.markers {
		if strings.HasPrefix(name, prefix) {
			passed++
		}
	}
	m.passed = max(m.passed, passed)
	return m.Store.List(ctx, prefix, fn)
}

func TestListingsPassFewDeleteMarkers(t *testing.T) {
	const generations = 5
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		s := &markedStore{Store: storetest.NewMemory()}
		var h *Heartbeat
		for i := range generations * generationSize {
			if i%700 == 0 { // a new leader
				h = &Heartbeat{Owner: ownerOf(s, "a")}
			}
			if err := h.Beat(ctx); err != nil {
				t.Fatal(err)
			}
		}
		if found, err := (&Guard{Store: s}).HasBackup(ctx); err != nil || !found {
			t.Errorf("found a backup: %v, %v", found, err)
		}
		rebooted := &Instance{Owner: h.Owner, Place: "new", Log: slog.New(slog.DiscardHandler)}
		if err := rebooted.AdmitWrite(ctx); err != nil {
			t.Error(err)
		}
		if live, err := OwnerIsLive(ctx, s, ""); err != nil || live {
			t.Errorf("live: %v, %v", live, err)
		}
		recovered := &Heartbeat{Owner: ownerOf(s, "b")}
		if err := errors.Join(recovered.Owner.Take(ctx), recovered.Beat(ctx)); err != nil {
			t.Fatal(err)
		}
		if s.passed > generationSize {
			t.Errorf("a listing passed %d of %d delete markers", s.passed, len(s.markers))
		}

		s.passed = 0
		if _, err := listHeartbeats(ctx, s, "b"); err != nil || s.passed != generations {
			t.Errorf("in a new generation, a listing passed %d delete markers: %v", s.passed, err)
		}
		// This is the listing of release 0.5.
		if names, err := namesWithPrefixes(ctx, s, "owner/heartbeat-"); err != nil || len(names) != 2 {
			t.Errorf("want a heartbeat and an index: %q, %v", names, err)
		}
	})
}
