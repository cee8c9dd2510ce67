package failover

import (
	"strings"
	"testing"

	"everpage/cluster"
	"everpage/cluster/fsm"
)

func TestRefusalAdvisesGivingBackOnlyAnEarlierTakeOver(t *testing.T) {
	s := &cluster.State{}
	s.TakeOvers.Pending.ID = "pending"
	for id, want := range map[string]bool{"pending": false, "later": true} {
		err := undeliveredError(s, Request{ID: id}, fsm.Lease{}, 0x100)
		if got := strings.Contains(err.Error(), "give-back pending"); got != want {
			t.Errorf("the take-over %q is refused with: %v", id, err)
		}
	}
}
