package doctor

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestSmallPrimary(t *testing.T) {
	var r *Report
	var m *pb.MountStatus
	for _, c := range []struct {
		name    string
		change  func()
		text    string // of the only finding
		warning bool
	}{
		{"healthy", func() {}, "", false},
		{"mismatch", func() { m.Report.Mismatch = "block 1" }, `= ''; SELECT pg_reload_conf(); then run "everpage attach CONNINFO --new-history`, false},
		{"stranded", func() { m.Report.Usage.Behind, m.Report.Problem = "history", "why" }, "--take-over --mount --disk 1024MB", false},
		{"expired", func() { m.History = "lost" }, "--remount --disk all", false},
		{"demoted", func() { m.Report.Usage.Behind, m.Report.Role = "history", "standby" }, "create it again", false},
		{"failed over", func() { m.Report.Usage.Behind, m.Report.Timeline = "history", 1 }, "create it again", false},
		{"superseded", func() { m.Superseded, m.SilentSeconds, m.Report.Problem = true, 900, "why" }, "end-lease 7 --force", true},
		{"given back", func() { m.Report.Timeline = 3 }, "restore /srv/pg --unmount --force", true},
		{"taking over", func() { m.Report.Timeline, r.Status.Follow.TakeOver = 3, &pb.PendingTakeOver{} }, "", false},
		{"promoted", func() { m.Report.Timeline, r.Status.Follow.State = 3, "waiting" }, "", false},
		{"promoted behind a peer", func() { m.Report.Timeline, r.Status.Follow.Message = 3, "from node a" }, "", false},
		{"promoted unnoticed", func() { m.Report.Timeline, r.PrimaryError = 3, "timeout" }, "", false},
		{"retained WAL", func() { m.Report.Usage.Behind, m.Report.Usage.WalBytes = "unevictable", 1 }, "pg_replication_slots", true},
		{"unlogged", func() { m.Report.Usage.Behind, m.Report.Usage.UnloggedBytes = "unevictable", 1 }, "SET LOGGED", true},
		{"temporary", func() { m.Report.Usage.Behind, m.Report.Usage.TemporaryBytes = "unevictable", 1 }, "temp_file_limit", true},
		{"logs", func() { m.Report.UsedBytes, m.Report.Usage.OtherBytes = 2<<30, 1<<30 }, "of other files, which cannot be evicted move any logs", true},
		{"pages", func() { m.Report.Usage.Behind, m.Report.Usage.PageBytes = "unevictable", 1<<20 }, "of pages of tables and indexes; it uses", true},
		{"WAL in an outage", func() { m.Report.Usage.Behind, m.Report.Usage.WalBytes = "nodes", 1 }, "reaches them; if that is not enough, find", true},
		{"behind", func() { m.Report.Usage.Behind = "store" }, "the object store lacks", true},
		{"too large", func() { m.Report.UsedBytes = 2 << 30 }, "exceeds its limit", true},
		{"asynchronous", func() { r.Primary[0].Level = "warning" }, `'ANY 1 ("node1")'`, true},
		{"other standby", func() { r.Primary[0].Message = "ANY 1 (node1, other)" }, "do not wait", true},
		{"large slots", func() { r.Primary[1].Message = "64 GB" }, "'1024MB'", true},
		{"unlimited slots", func() { r.Primary[1].Message, r.Primary[1].Remedy = "-1 (no limit): why", "limit" }, "'1024MB'", true},
		{"base backup", func() { r.Status.Nodes[0].FollowState = "importing" }, "synchronous_standby_names = ''", true},
	} {
		m = &pb.MountStatus{History: "held", Report: &pb.MountReport{
			Role: "primary", KeepsLimit: true, Timeline: 2, UsedBytes: 870 << 20, LimitBytes: 1 << 30, Usage: &pb.MountUsage{FreeBytes: 2 << 30},
		}}
		r = &Report{
			Status: &pb.StatusResponse{
				Follow: &pb.FollowStatus{State: "streaming", Timeline: 2}, Nodes: []*pb.NodeStatus{{Name: "node1"}},
				Leases: []*pb.LeaseStatus{{Lease: 7, Holder: "/srv/pg on db1", Mount: m}},
			},
			Primary: []*pb.Preflight{
				{Name: "synchronous_standby_names", Level: "ok", Message: `FIRST 2 ("node1", other)`},
				{Name: "max_slot_wal_keep_size", Level: "ok", Message: "1024 MB"},
			},
		}
		c.change()
		found := slices.Concat(mounts(r), slots(r))
		if backupHoldsCommits(r) {
			found = append(found, heldCommits(r)...)
		}
		if c.text == "" && len(found) == 0 {
			continue
		}
		if c.text == "" || len(found) != 1 || found[0].warning != c.warning || !strings.Contains(fmt.Sprint(found), c.text) {
			t.Errorf("%s: found %+v, want %q", c.name, found, c.text)
		}
	}
}
