package branchserver

import (
	"testing"

	"everpage/wal/pg"
)

func TestMajority(t *testing.T) {
	for want, values := range map[pg.LSN][]pg.LSN{7: {7}, 3: {9, 3}, 5: {9, 0, 5}, 0: {0, 9, 0}, 2: {1, 2, 8, 9}, 6: {6, 6, 1, 1, 9}} {
		if got := majority(values); got != want {
			t.Errorf("majority(%v) = %d, want %d", values, got, want)
		}
	}
}

func TestQuorumCommitsOnlyWholeRecordsOfAMajority(t *testing.T) {
	q := newQuorum(3)
	for _, step := range []struct {
		acceptor                   int
		synced, durable, committed pg.LSN
	}{
		{0, 100, 90, 0}, {0, 200, 190, 0}, {1, 100, 0, 0}, {1, 150, 90, 90},
		{1, 50, 40, 0}, // of a stream that was replaced
		{2, 300, 290, 190},
	} {
		if got := q.acknowledge(step.acceptor, step.synced, step.durable); got != step.committed {
			t.Errorf("%+v has committed %d", step, got)
		}
	}
}
