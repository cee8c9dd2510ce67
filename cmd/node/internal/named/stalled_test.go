package named

import (
	"maps"
	"testing"
	"time"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
)

func TestRefreshStallsUnlessItsScriptRuns(t *testing.T) {
	awake := []command.Epoch{{ID: 1}}
	s := &fsm.State{Named: fsm.Named{
		{Name: "ordinary"},
		{Name: "running", Refreshes: "a", Epochs: awake},
		{Name: "asleep", Refreshes: "b"},
		{Name: "opened", Refreshes: "c", Epochs: awake, Opened: 1},
	}}
	earlier, now := time.Unix(1, 0), time.Unix(2, 0)
	got := stalls{"running": earlier, "asleep": earlier, "finished": earlier}.next(s, now)
	if want := (stalls{"asleep": earlier, "opened": now}); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
