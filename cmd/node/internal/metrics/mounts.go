package metrics

import (
	"strconv"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/rpc"
)

var mountLabels = []string{"lease", "holder", "role"}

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
		s.gauge("everpage_mount_unstored_seconds", m.UnstoredSeconds, labels...)
		s.flag("everpage_mount_failed", m.Report.Problem != "" || m.History == string(fsm.HistoryLost), labels...)
		if m.Report.TotalBytes > 0 {
			s.gauge("everpage_mount_remote_bytes", float64(m.Report.RemoteBytes), labels...)
			s.gauge("everpage_mount_size_bytes", float64(m.Report.TotalBytes), labels...)
		}
		if m.Report.LimitBytes > 0 {
			s.gauge("everpage_mount_used_bytes", float64(m.Report.UsedBytes), labels...)
			s.gauge("everpage_mount_limit_bytes", float64(m.Report.LimitBytes), labels...)
		}
	}
}
