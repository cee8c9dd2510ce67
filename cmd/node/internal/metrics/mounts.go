package metrics

import (
	"strconv"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/rpc"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func mountLabels(metric string) []string {
	labels := []string{"lease", "holder", "role"}
	switch metric {
	case "everpage_mount_space_bytes":
		return append(labels, "kind")
	case "everpage_mount_eviction_behind":
		return append(labels, "reason")
	}
	return labels
}

var evictionDelays = []pageapi.EvictionDelay{
	pageapi.BehindWrites, pageapi.BehindNodes, pageapi.BehindStore, pageapi.BehindUnevictable, pageapi.BehindHistory, pageapi.BehindDisk,
}

// mounts adds a series for each mount. Those of branches come and go too often for that.
func (s *scrape) mounts(services *rpc.Services) {
	state := services.Parts().Cluster.State()
	for _, l := range state.Leases {
		m := services.MountStatus(state, l)
		if m == nil || m.Report.Role == command.MountBranch {
			continue
		}
		labels := []string{strconv.FormatUint(l.Number, 10), l.Holder, m.Report.Role}
		s.gauge("everpage_mount_silent_seconds", m.SilentSeconds, labels...)
		if m.Superseded { // no client depends on it
			continue
		}
		s.gauge("everpage_mount_unstored_seconds", m.UnstoredSeconds, labels...)
		s.flag("everpage_mount_failed", m.Report.Problem != "" || m.Report.Mismatch != "" || m.History == string(fsm.HistoryLost), labels...)
		if m.Report.TotalBytes > 0 {
			s.gauge("everpage_mount_remote_bytes", float64(m.Report.RemoteBytes), labels...)
			s.gauge("everpage_mount_size_bytes", float64(m.Report.TotalBytes), labels...)
		}
		if m.Report.LimitBytes > 0 {
			s.gauge("everpage_mount_used_bytes", float64(m.Report.UsedBytes), labels...)
			s.gauge("everpage_mount_limit_bytes", float64(m.Report.LimitBytes), labels...)
		}
		if m.Report.Usage != nil {
			s.mountUsage(m.Report.Usage, labels)
		}
	}
}

func (s *scrape) mountUsage(u *pb.MountUsage, labels []string) {
	for kind, bytes := range map[string]int64{
		"pages": u.PageBytes, "cache": u.CacheBytes, "wal": u.WalBytes,
		"unlogged": u.UnloggedBytes, "temporary": u.TemporaryBytes, "other": u.OtherBytes,
	} {
		s.gauge("everpage_mount_space_bytes", float64(bytes), append(labels, kind)...)
	}
	s.gauge("everpage_mount_free_bytes", float64(u.FreeBytes), labels...)
	s.gauge("everpage_mount_read_miss_ratio", float64(u.Misses)/float64(max(1, u.Reads)), labels...)
	s.gauge("everpage_mount_read_miss_seconds", float64(u.MissLatencyUs)/1e6, labels...)
	for _, reason := range evictionDelays {
		s.flag("everpage_mount_eviction_behind", u.Behind == string(reason), append(labels, string(reason))...)
	}
}
