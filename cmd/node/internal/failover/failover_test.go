package failover

import (
	"strings"
	"testing"

	"everpage/cluster/fsm"
	"everpage/cluster/placement"
)

func TestRequirementsOfKeepingALimit(t *testing.T) {
	s := &fsm.State{Main: 1, Branches: []fsm.Branch{{Number: 1}}}
	refused := func(text string) {
		t.Helper()
		if err := new(Coordinator).CheckKeepsLimit(s, 1); err == nil || !strings.Contains(err.Error(), text) {
			t.Errorf("got %v, want %q", err, text)
		}
	}
	refused("--store")
	s.StoreMark = "mark"
	refused("everpage backup now")
	s.Manifests = []fsm.Manifest{{Branch: 1, Shard: placement.Metadata, LSN: 100}}
	if err := new(Coordinator).CheckKeepsLimit(s, 1); err != nil {
		t.Errorf("while the store is out of reach: %v", err)
	}
}
