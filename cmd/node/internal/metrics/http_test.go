package metrics

import (
	"errors"
	"testing"

	"everpage/cmd/node/internal/follow"
)

func TestNodeIsReadyWhileItCanAnswerReads(t *testing.T) {
	const importing = "importing"
	for _, c := range []struct {
		name    string
		status  follow.Status
		cluster error
		ready   bool
	}{
		{"before attach", follow.Status{State: follow.StateDetached}, nil, true},
		{"during the first base backup", follow.Status{State: importing}, nil, false},
		{"while streaming", follow.Status{State: follow.StateStreaming, Consistent: 1}, nil, true},
		{"during the base backup of a new history", follow.Status{State: importing, Beginning: true}, nil, true},
		{"behind the Raft log", follow.Status{State: importing, Beginning: true}, errors.New("unknown command"), false},
	} {
		reason := unready(c.status, nil, c.cluster)
		if ready := reason == ""; ready != c.ready {
			t.Errorf("%s: ready is %v, want %v: %s", c.name, ready, c.ready, reason)
		}
	}
}
