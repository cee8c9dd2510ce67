package undoguard

import (
	"slices"
	"strings"
	"testing"

	"everpage/cmd/rows/change/rowchange"
	"everpage/pageapi"
	"everpage/wal/pg"
)

func TestGuardAtBoundaries(t *testing.T) {
	now := &pageapi.ClusterState{TimelineHistory: []byte("1\t0/00500000\tno recovery target specified\n\n2\t0/2000048\tbranched by everpage\n")}
	control := &now.Cluster.Control
	control.WALSegmentSize, control.Copy.Timeline, control.Copy.NextXID = 16<<20, 3, 2<<32+9
	for start, want := range map[pg.LSN]string{
		0x1000028: "1', 40, 48",
		0x1001FF0: "1', 8176, 16 || 1', 8216, 32",
		0x1FFFFF8: "1', 16777208, 8 || 2', 40, 40",
	} {
		g, err := New(now, []*rowchange.Transaction{{XID: 1<<32 - 1}, {XID: 5, Start: start, End: start + 80}})
		if err != nil {
			t.Fatal(err)
		}
		if g.timeline != 2 || len(g.forks) != 1 || g.followed != 0 || !slices.Equal(g.xids, []uint64{2<<32 + 5, 2<<32 - 1}) {
			t.Errorf("at %s: %+v", start, g)
		}
		got := strings.NewReplacer("pg_read_binary_file('pg_wal/00000002000000000000000", "", ", true)", "").Replace(g.readRecord())
		if got != want {
			t.Errorf("at %s: reads %s, want %s", start, got, want)
		}
	}
}
