package backups

import (
	"testing"

	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

func TestEndsBefore(t *testing.T) {
	for _, c := range []struct {
		newest, latest pg.LSN
		want           bool
	}{{0x2000000, 0x2000028, false}, {0x2002000, 0x2002018, false}, {0x2002000, 0x2002030, true}, {0x2000100, 0x2000128, true}} {
		var at pageapi.Resolution
		at.LSN = c.latest
		if got := endsBefore(&pb.BackupsResponse{Branches: []*pb.BranchBackup{{NewestLsn: uint64(c.newest)}}}, at); got != c.want {
			t.Errorf("a backup up to %s ends before %s: %t", c.newest, c.latest, got)
		}
	}
}

func TestArchiveCountsOnlyIfItContinuesTheLayers(t *testing.T) {
	var at pageapi.Resolution
	at.LSN = 500
	for layers, want := range map[uint64]bool{0: true, 100: true, 300: false} {
		resp := &pb.BackupsResponse{Branches: []*pb.BranchBackup{{NewestLsn: layers}}, Archive: &pb.WalArchive{BeginLsn: 200, EndLsn: 600}}
		if got := endsBefore(resp, at); got != want {
			t.Errorf("with layers up to %d, the backup ends too early: %t", layers, got)
		}
	}
}
