package lead

import (
	"testing"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/wal/pg"
)

func TestIdleHoursDoNotAgeAMount(t *testing.T) {
	s := &fsm.State{Main: 1, Branches: []fsm.Branch{{Number: 1}}, Leases: []fsm.Lease{
		{Number: 1, Branch: 1, LSN: 100, Mount: fsm.Mount{Mount: command.Mount{ID: "replica", History: true}}},
		{Number: 2, Branch: 1, LSN: 100, Mount: fsm.Mount{Mount: command.Mount{ID: "copy"}}},
	}}
	var clock mountClock
	hours := 0
	for _, end := range []pg.LSN{200, 200, 300, 300, 300, 400} {
		hours += len(clock.tick(s, func(uint32) pg.LSN { return end }))
	}
	if hours != 2 {
		t.Errorf("%d hours were counted, want 2", hours)
	}
}
