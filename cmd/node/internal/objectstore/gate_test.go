package objectstore

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cmd/node/internal/reconcile"
	"everpage/deploy/test/storetest"
)

// checkRefusesChanges expects a write and a deletion to fail with a message.
func checkRefusesChanges(t *testing.T, s store.Store, name, says string) {
	t.Helper()
	if err := s.Put(t.Context(), name, store.Bytes(nil)); err == nil || !strings.Contains(err.Error(), says) {
		t.Errorf("writing %s: %v, want %q", name, err, says)
	}
	if err := s.Delete(t.Context(), name); err == nil || !strings.Contains(err.Error(), says) {
		t.Errorf("deleting %s: %v, want %q", name, err, says)
	}
}

func claimAs(s store.Store, cluster string) *backup.Owner {
	return &backup.Owner{Store: s, ID: cluster, Name: "n1", Former: func() []string { return nil }}
}

func TestOnlyAReconciledSourceChangesTheStore(t *testing.T) {
	s := storetest.NewMemory()
	checkRefusesChanges(t, &gate{Store: s, readOnly: true}, "owner/x", "--read-only")
	checkRefusesChanges(t, &gate{Store: s}, "layers/x", "during a recovery")

	if err := claimAs(s, "other").Take(t.Context()); err != nil {
		t.Fatal(err)
	}
	c := startCluster(t, "host=primary")
	fenced := reconcile.New(reconcile.Options{
		Cluster: c, Objects: s, Owner: claimAs(s, c.State().ID),
		Refute:  func(context.Context) error { return nil },
		Changed: func() <-chan struct{} { return nil },
	})
	checkRefusesChanges(t, &gate{Store: s, reconciler: fenced}, "layers/x", "belongs to another cluster")
}

func TestSecondInstanceChangesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := storetest.NewMemory()
		original := &backup.Heartbeat{Owner: claimAs(s, "a"), Place: "there"}
		go func() {
			for original.Beat(t.Context()) == nil {
				select {
				case <-t.Context().Done():
					return
				case <-time.After(backup.HeartbeatInterval):
				}
			}
		}()
		synctest.Wait()
		second := &backup.Instance{Owner: claimAs(s, "a"), Place: "here", Log: slog.New(slog.DiscardHandler)}
		checkRefusesChanges(t, &gate{Store: s, instance: second}, "owner/x", "another instance")
	})
}

func TestUnconfirmedStoreIsNeitherChangedNorListed(t *testing.T) {
	s := storetest.NewMemory()
	node := &shared{Identity: reconcile.NewIdentity(reconcile.IdentityOptions{
		Nodes: reconcile.Nodes{Cluster: startCluster(t, "host=primary")}, Objects: s, Data: t.TempDir(),
		Markable: func(context.Context) error { return backup.ErrTaken },
		Changed:  func() <-chan struct{} { return nil },
	})}
	checkRefusesChanges(t, identified{s, node}, "layers/x", "belongs to another cluster")
	checkRefusesChanges(t, identified{s, node}, "owner/x", "not known to be the cluster's")
	err := confirmedListings{s, node}.List(t.Context(), "wal/", func(store.Info) error { return nil })
	if !errors.Is(err, backup.ErrTaken) {
		t.Errorf("a listing: %v", err)
	}
}
