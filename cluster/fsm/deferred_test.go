package fsm

import (
	"slices"
	"testing"

	"everpage/cluster/command"
)

func TestSlotsOfADeferredPrimaryAreDroppedOnlyOnTheAttachedServer(t *testing.T) {
	l := &line{t: t, s: &State{}}
	l.must(&command.MakeCluster{ID: "c", Name: "main", Format: Format, Shards: 2, SegmentBlocks: 131072})
	l.must(&command.PutNode{ID: "a", Name: "n1", PageAddress: "h:1", Format: Format})
	l.must(&command.Attach{Conninfo: "host=live", SystemIdentifier: 7, Major: 15, WALSegmentSize: 1 << 20, Former: []string{"n1", "n2"}, Deferred: true})
	if l.s.Phase() != Detached || len(l.s.Left) > 0 || l.s.Follow.Deferred == nil {
		t.Fatalf("deferred: %+v, with the slots %v", l.s.Follow, l.s.Left)
	}
	l.must(&command.Attach{Conninfo: "host=restored", SystemIdentifier: 7, Major: 15, WALSegmentSize: 1 << 20, Slots: []string{"n1"}, Importer: "a"})
	if want := []LeftSlot{{Slot: "n2", Conninfo: "host=restored", Former: true}}; !slices.Equal(l.s.Left, want) || l.s.Follow.Deferred != nil {
		t.Errorf("attached: %+v, with the slots %v", l.s.Follow, l.s.Left)
	}
}
