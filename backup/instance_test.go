package backup

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"everpage/deploy/test/storetest"
)

func TestInstance(t *testing.T) {
	const forever = 20
	for _, c := range []struct {
		name        string
		node, place string // of the heartbeats
		beats       int    // after the instance has started
		failing     string // the operation that fails for a minute, starting a second later
		want        error
		waits       bool
	}{
		{name: "restart", node: "n1", place: "here"},
		{name: "follower", node: "n2", place: "there", beats: forever},
		{name: "reboot", node: "n1", place: "there", waits: true},
		{name: "heartbeat in flight", node: "n1", place: "there", beats: 1, waits: true},
		{name: "copy", node: "n1", place: "there", beats: forever, want: ErrSecondInstance, waits: true},
		{name: "copy and a full store", node: "n1", place: "there", beats: forever, failing: "put", want: ErrSecondInstance, waits: true},
		{name: "copy and an outage", node: "n1", place: "there", beats: forever, failing: "list", want: ErrSecondInstance, waits: true},
		{name: "reboot and a full store", node: "n1", place: "there", failing: "put", waits: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, began := t.Context(), time.Now()
				s := &storetest.Faulty{Store: storetest.NewMemory(), Decide: func(operation, _ string) storetest.Fault {
					if age := time.Since(began); operation == c.failing && age > time.Second && age < time.Minute {
						return storetest.Fault{Err: storetest.ErrInjected}
					}
					return storetest.Fault{}
				}}
				h := &Heartbeat{Owner: ownerOf(s, "a"), Place: c.place}
				h.Owner.Name = c.node
				if err := h.Beat(ctx); err != nil {
					t.Fatal(err)
				}
				go func() {
					for range c.beats {
						time.Sleep(HeartbeatInterval)
						_ = h.Beat(ctx) // it fails while the store does
					}
				}()
				defer time.Sleep(time.Hour) // until those have ended

				instance := &Instance{Owner: &Owner{Store: s, ID: "a", Name: "n1"}, Place: "here", Log: slog.New(slog.DiscardHandler)}
				if c.failing == "put" {
					if err := instance.AdmitDelete(ctx); err != nil || time.Since(began) > HeartbeatWatch {
						t.Errorf("a deletion in a full store: %v, after %s", err, time.Since(began))
					}
				}
				err := admitImpatiently(ctx, instance)
				if waited := time.Since(began); !errors.Is(err, c.want) || (waited > 0) != c.waits {
					t.Errorf("%v, after %s", err, waited)
				}
			})
		})
	}
}

// Whenever a full store gets space again, the original needs up to a HeartbeatInterval to show itself.
func TestSecondInstanceWhileSpaceReturns(t *testing.T) {
	for fullFor := time.Second / 2; fullFor < 2*HeartbeatWatch; fullFor += time.Second {
		synctest.Test(t, func(t *testing.T) {
			ctx, began := t.Context(), time.Now()
			s := &storetest.Faulty{Store: storetest.NewMemory(), Decide: func(operation, _ string) storetest.Fault {
				if age := time.Since(began); operation == "put" && age > 0 && age < fullFor {
					return storetest.Fault{Err: storetest.ErrInjected}
				}
				return storetest.Fault{}
			}}
			original := &Heartbeat{Owner: ownerOf(s, "a"), Place: "there"}
			if err := original.Beat(ctx); err != nil {
				t.Fatal(err)
			}
			go func() {
				for range 10 {
					time.Sleep(HeartbeatInterval)
					_ = original.Beat(ctx) // it fails while the store does
				}
			}()
			defer time.Sleep(time.Hour) // until those have ended

			time.Sleep(HeartbeatInterval / 2)
			second := &Instance{Owner: ownerOf(s, "a"), Place: "here", Log: slog.New(slog.DiscardHandler)}
			err := second.AdmitWrite(ctx)
			for errors.Is(err, storetest.ErrInjected) {
				time.Sleep(time.Second)
				err = second.AdmitWrite(ctx)
			}
			if !errors.Is(err, ErrSecondInstance) {
				t.Errorf("in a store that is full for %s: %v", fullFor, err)
			}
		})
	}
}

// admitImpatiently repeats short attempts until there is a verdict.
func admitImpatiently(ctx context.Context, instance *Instance) error {
	for {
		short, cancel := context.WithTimeout(ctx, 3500*time.Millisecond)
		err := instance.AdmitWrite(short)
		cancel()
		if err == nil || errors.Is(err, ErrSecondInstance) {
			return err
		}
		time.Sleep(time.Second)
	}
}
