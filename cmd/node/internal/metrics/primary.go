package metrics

import (
	"everpage/cmd/node/internal/rpc"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// agents adds the series of "everpage primary".
func (s *scrape) agents(services *rpc.Services) {
	st := services.PrimaryStatus(services.Parts().Cluster.State())
	if st.GetView().GetPhase() != pb.PrimaryView_PHASE_MANAGED {
		return
	}
	ready := 0
	for _, spare := range st.View.Spares {
		if spare.Problem == "" {
			ready++
		}
	}
	s.flag("everpage_primary_lock_held", st.View.Holder != nil)
	s.gauge("everpage_primary_spares", float64(ready))
	s.flag("everpage_primary_failover_refused", st.View.Refusal != "")
	s.flag("everpage_primary_failover_suspended", st.Suspended)
	if st.Last == nil {
		return
	}
	began := float64(st.Last.BeganUs) / 1e6
	s.gauge("everpage_primary_failover_time_seconds", began)
	if !st.Last.Planned {
		s.gauge("everpage_primary_unplanned_failover_time_seconds", began)
	}
}
