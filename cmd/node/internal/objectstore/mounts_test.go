package objectstore

import (
	"testing"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

func TestBackupOfAMount(t *testing.T) {
	for _, c := range []struct {
		layers, parentWAL, ownWAL pg.LSN
		want                      command.MountBackup
	}{
		{0, 300, 400, command.LacksBase},
		{100, 250, 400, command.LacksHistory},
		{100, 300, 350, command.LacksHistory},
		{100, 300, 400, command.LacksLease},
		{300, 0, 400, command.LacksLease},
	} {
		s := &fsm.State{
			Main: 2, Shards: 1, Branches: []fsm.Branch{{Number: 1}, {Number: 2, Parent: 1, Fork: 300}},
			Manifests: []fsm.Manifest{{Branch: 1, LSN: c.layers}, {Branch: 1, Shard: placement.Metadata, LSN: c.layers}},
		}
		ends := map[uint32]pg.LSN{1: c.parentWAL, 2: c.ownWAL}
		got, err := backupOf(s, command.Position{Branch: 2, LSN: 400}, func(b *fsm.Branch, _ pg.LSN) (pg.LSN, error) { return ends[b.Number], nil })
		if err != nil || got != c.want {
			t.Errorf("%+v: got %q, %v", c, got, err)
		}
	}
}

func TestProgressOfAMountNeedsNoRoot(t *testing.T) {
	state := func(at pg.LSN, role string, remote int64) *fsm.State {
		mount := fsm.Mount{Mount: command.Mount{ID: "m", Role: role, RemoteBytes: remote, ReportedUS: remote}}
		return &fsm.State{Main: 1, Leases: []fsm.Lease{{Number: 1, Branch: 1, LSN: at, Mount: mount}}}
	}
	saved := state(100, "standby", 9)
	if NeedsRoot(state(100, "standby", 5), saved) || !NeedsRoot(state(200, "standby", 9), saved) || !NeedsRoot(state(100, "primary", 9), saved) {
		t.Error("a move and a promotion need a root, and progress does not")
	}
}

func TestArchiveCountsOnlyCompleteRecords(t *testing.T) {
	const size = 1 << 20
	for _, c := range []struct{ archived, boundary, readable pg.LSN }{
		{size + 800, 0, size + 800},
		{size + 8192, 0, size + 8192 + 24},
		{size, size - 800, size - 800},
		{size, size + 800, 0},
		{size, size, size + 40},
	} {
		if got := readableTo(lastRecordEnd(c.archived, size, []pg.LSN{c.boundary}), size); got != c.readable {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestUsageOfAMountNeedsNoRoot(t *testing.T) {
	state := func(e command.MountEviction) *fsm.State {
		mount := fsm.Mount{Mount: command.Mount{ID: "m", MountEviction: e}}
		return &fsm.State{Main: 1, Leases: []fsm.Lease{{Mount: mount}}}
	}
	saved := state(command.MountEviction{KeepsLimit: true})
	for e, want := range map[command.MountEviction]bool{
		{KeepsLimit: true, Usage: command.MountUsage{Reads: 1}}: false,
		{KeepsLimit: true, Mismatch: "1 page"}:                  true,
		{KeepsLimit: true, Timeline: 2}:                         true,
		{}:                                                      true,
	} {
		if NeedsRoot(state(e), saved) != want {
			t.Errorf("%+v: want %t", e, want)
		}
	}
}
