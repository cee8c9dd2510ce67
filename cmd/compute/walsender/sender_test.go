package walsender

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"everpage/pageapi/walproto"
	"everpage/wal/pg"
	"everpage/wal/waltest"
)

// craftedWAL has all its records from the start, and a test offers them one by one.
type craftedWAL struct {
	*waltest.Builder
	ends []pg.LSN
}

func newCraftedWAL() *craftedWAL {
	w := &craftedWAL{Builder: waltest.New(waltest.Options{})}
	for range 10 {
		_, end := w.Filler(3000)
		w.ends = append(w.ends, end)
	}
	return w
}

func (w *craftedWAL) ReadWAL(p []byte, at pg.LSN) (int, error) {
	return copy(p, w.Bytes()[at-w.Base():]), nil
}
func (w *craftedWAL) Has(pg.LSN) bool { return true }

// commit offers a record, and waits a minute for it.
func commit(t *testing.T, s *Sender, end pg.LSN) error {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	s.Offer(end)
	return s.Await(ctx, end)
}

func wantCommit(t *testing.T, s *Sender, end pg.LSN, want error) {
	t.Helper()
	if err := commit(t, s, end); !errors.Is(err, want) {
		t.Fatalf("the flush of %s: got %v, want %v", end, err, want)
	}
}

func TestOnlyMembersConfirm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCraftedWAL()
		nodes := newTestNodes(t, w.Builder)
		s := nodes.start(w, w.ends[0])
		nodes.change(func() { nodes.nodes["b"].down = true })
		wantCommit(t, s, w.ends[1], nil)
		nodes.change(func() { nodes.nodes["c"].down = true })
		wantCommit(t, s, w.ends[2], context.DeadlineExceeded)
		nodes.change(func() { nodes.nodes["b"].down = false })
		wantCommit(t, s, w.ends[2], nil)
		if end := nodes.nodes["d"].spool.Durable(); end != 0 {
			t.Errorf("a host outside the quorum was sent WAL up to %s", end)
		}
	})
}

func TestQuorumIsSettledOnlyOnceItHasTheEarlierWAL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCraftedWAL()
		nodes := newTestNodes(t, w.Builder)
		nodes.change(func() { nodes.nodes["c"].down, nodes.nodes["d"].down = true, true })
		s := nodes.start(w, w.ends[0])
		wantCommit(t, s, w.ends[1], nil)

		nodes.change(func() { nodes.quorum = walproto.Quorum{Cluster: "one", Epoch: 2, Members: []string{"a", "c", "d"}} })
		time.Sleep(3 * walproto.Heartbeat)
		wantCommit(t, s, w.ends[2], context.DeadlineExceeded)
		if epoch := nodes.settled(); epoch != 0 {
			t.Errorf("epoch %d is settled, although one member has the WAL", epoch)
		}
		nodes.change(func() { nodes.nodes["d"].down = false })
		wantCommit(t, s, w.ends[2], nil)
		time.Sleep(3 * walproto.Heartbeat)
		if epoch := nodes.settled(); epoch != 2 {
			t.Errorf("epoch %d is settled", epoch)
		}

		// A node that lags cannot bring the former quorum back.
		nodes.change(func() {
			nodes.quorum = walproto.Quorum{Cluster: "one", Epoch: 1, Members: []string{"a", "b", "c"}}
			nodes.nodes["d"].down = true
		})
		time.Sleep(3 * walproto.Heartbeat)
		wantCommit(t, s, w.ends[3], context.DeadlineExceeded)
	})
}

func TestRecoveredNodesGetTheWALButConfirmNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCraftedWAL()
		nodes := newTestNodes(t, w.Builder)
		nodes.quorum = walproto.Quorum{Cluster: "two"}
		s := nodes.start(w, w.ends[0])
		wantCommit(t, s, w.ends[1], context.DeadlineExceeded)
		if !s.IsDelivered() || nodes.nodes["d"].spool.Durable() != w.ends[1] {
			t.Error("the WAL was not delivered")
		}
	})
}

func TestDirectoryThatWasSetBackFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCraftedWAL()
		nodes := newTestNodes(t, w.Builder)
		for _, n := range nodes.nodes {
			if err := n.spool.Append(w.Base(), w.Bytes()); err != nil {
				t.Fatal(err)
			}
			if _, err := n.spool.Sync(); err != nil {
				t.Fatal(err)
			}
		}
		err := commit(t, nodes.start(w, w.ends[2]), w.ends[2])
		if _, isAhead := errors.AsType[*aheadError](err); !isAhead {
			t.Errorf("got %v", err)
		}
	})
}
