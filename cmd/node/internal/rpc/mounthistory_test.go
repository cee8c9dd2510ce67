package rpc

import (
	"testing"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
)

// A standby that fetches all pages never moves, and a large one takes more than a day.
func TestOnlyAMountWithALimitCanStall(t *testing.T) {
	for limit, want := range map[int64]fsm.MountHistory{0: fsm.HistoryUnneeded, 1 << 30: fsm.HistoryReleased} {
		l := fsm.Lease{Branch: 1, LSN: 100}
		l.Mount.Mount = command.Mount{ID: "a", Role: "standby", History: true, LimitBytes: limit}
		l.Mount.Stalled = command.StalledHours + 1
		if got := new(Services).MountStatus(&fsm.State{}, l).History; got != string(want) {
			t.Errorf("with a limit of %d the history is %q, want %q", limit, got, want)
		}
	}
}
