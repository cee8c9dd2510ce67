package pageapi

import (
	"errors"
	"strings"
	"testing"

	"everpage/pageapi/datadir"
)

func TestLossNeedsEveryReplica(t *testing.T) {
	lost := errorOf(statusOf(ReportLost(errors.New("an object is corrupt"))))
	for _, tc := range []struct {
		name     string
		replicas int
		answers  []error // of the replicas in turn, up to the end of the read
		proven   bool
	}{
		{"the only replica", 1, []error{lost}, true},
		{"all replicas", 3, []error{lost, lost, lost}, true},
		{"a slow replica", 2, []error{lost, errBehind, lost, errBehind, lost, lost}, true},
		{"an unreachable replica", 2, []error{lost, errRefused, lost, errRefused}, false},
		{"a replica with other damage", 2, []error{lost, errCorrupt, lost, errCorrupt}, false},
		{"a replica that cannot reach the object store", 2, []error{errNotOwner, lost, errNotOwner, lost}, false},
	} {
		var policy chunkPolicy
		var d decision
		for i, answer := range tc.answers {
			d = policy.decide(classify(answer), situation{nodes: 3, replicas: tc.replicas, untried: tc.replicas - 1 - i%tc.replicas})
			if (d.action == giveUp) != (i == len(tc.answers)-1) {
				t.Fatalf("%s: action %d after answer %d", tc.name, d.action, i)
			}
		}
		if err := concludeLoss(d.err, 1); errors.Is(err, datadir.ErrPageLost) != tc.proven || CodeOf(err) != Corrupt {
			t.Errorf("%s: one block: %v", tc.name, err)
		}
		if err := concludeLoss(d.err, 2); errors.Is(err, datadir.ErrPageLost) || !errors.Is(err, datadir.ErrSomePageLost) {
			t.Errorf("%s: two blocks: %v", tc.name, err)
		}
	}
}

func TestAnUnconfirmedLossNamesTheNode(t *testing.T) {
	nodes, _ := newCluster(t, 3)
	nodes[0].lost.Store(true)
	nodes[1].lost.Store(true)
	nodes[2].kill()
	err := readOne(t.Context(), newTestClient(t, nodes[0].address), 500, 1)
	if CodeOf(err) != Corrupt || errors.Is(err, datadir.ErrPageLost) || !strings.Contains(err.Error(), "; node n2 did not confirm") {
		t.Error(err)
	}
}
