package backupimport

import (
	"testing"
	"time"

	"everpage/cmd/compute/replay"
	"everpage/cmd/everpage/internal/pgbackrest"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

func TestChoose(t *testing.T) {
	hour := func(n int) time.Time { return time.Unix(int64(n)*3600, 0) }
	var list []*pgbackrest.Backup
	system := &pgbackrest.System{ID: 2}
	for i, label := range []string{"a", "b", "c", "d"} {
		b := &pgbackrest.Backup{Label: label, System: system}
		b.Timestamp.Stop, b.LSN.Stop = hour(24*i).Unix(), pg.LSN(100*i)
		list = append(list, b)
	}
	list[0].System = &pgbackrest.System{ID: 1, Upgraded: true}
	history := &pb.BranchInfo{SystemIdentifier: 2, OldestLsn: 200, NewestLsn: 350}
	for name, c := range map[string]struct {
		Options
		history *pb.BranchInfo
		want    string
	}{
		"a day back":            {want: "c"},
		"not across an upgrade": {Options{Replay: replay.Options{To: replay.Target{Time: hour(30)}}}, nil, "b"},
		"before an LSN":         {Options{Replay: replay.Options{To: replay.Target{LSN: 150}}}, nil, "b"},
		"before an upgrade":     {Options{From: hour(23)}, nil, "a"},
		"too early":             {Options{From: hour(-1)}, nil, ""},
		"unknown label":         {Options{Set: "x"}, nil, ""},
		"resumed":               {Options{From: hour(50)}, history, "d"},
		"before the history":    {Options{From: hour(30)}, history, ""},
		"other system":          {Options{Set: "a"}, history, ""},
	} {
		if b, err := c.choose(list, c.history, hour(73)); (err != nil) != (c.want == "") || err == nil && b.Label != c.want {
			t.Errorf("%s: %+v, %v; want %q", name, b, err, c.want)
		}
	}
}
