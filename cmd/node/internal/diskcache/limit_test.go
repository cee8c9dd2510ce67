package diskcache

import (
	"testing"

	"everpage/cluster"
	"everpage/cluster/fsm"
)

func TestTrimmingStopsAtTheBackupAndAtAbsentForks(t *testing.T) {
	b := newCache(t)
	const backedUp, fork = durable - 0x1000, durable - 0x2000
	upload(t, b, backedUp)
	if got := b.opt.Trimmer.Limit(1); got != backedUp {
		t.Errorf("the limit is %s, want the end of the backup", got)
	}
	changeState(b, func(s *cluster.State) { s.Branches = []fsm.Branch{{Number: 1}, {Number: 2, Parent: 1, Fork: fork}} })
	if got := b.opt.Trimmer.Limit(1); got != fork {
		t.Errorf("the limit is %s, want the fork", got)
	}
}
