package primary

import (
	"net/http"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// This file answers load balancers and monitors. They need no login, so it tells them nothing but the agent's state.

// spareFor is how long a spare counts as ready after the nodes have last answered it.
const spareFor = 30 * time.Second

// Monitor has the state of an agent. The zero value is that of one which has not begun.
type Monitor struct {
	progress   progress
	holding    atomic.Pointer[holding]   // nil unless its server runs
	spareUntil atomic.Pointer[time.Time] // nil unless it could take over
}

// holding is a server that is meant to admit clients.
type holding struct {
	lock   *lock
	server Server
	health *health
}

func (m *Monitor) isPrimary() bool {
	h := m.holding.Load()
	return h != nil && h.lock.state().isValid() && h.server.IsOpen() && h.health.silenceOf(PartServer) < stuckAfter
}

func (m *Monitor) isReady() bool {
	until := m.spareUntil.Load()
	return m.isPrimary() || (until != nil && time.Now().Before(*until))
}

func (m *Monitor) isLive() bool { return !m.progress.isOverdue() }

// Handler returns the HTTP service. The checks have the paths and methods of Patroni's.
func (m *Monitor) Handler() http.Handler {
	mux := http.NewServeMux()
	check := func(passes func() bool, paths ...string) {
		answer := func(w http.ResponseWriter, _ *http.Request) {
			if !passes() {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		}
		for _, path := range paths {
			mux.HandleFunc("GET "+path, answer)
			mux.HandleFunc("OPTIONS "+path, answer)
		}
	}
	check(m.isPrimary, "/{$}", "/primary", "/master", "/leader", "/read-write")
	check(m.isReady, "/readiness")
	check(m.isLive, "/liveness")
	mux.Handle("GET /metrics", promhttp.HandlerFor(m.metrics(), promhttp.HandlerOpts{}))
	return mux
}

func (m *Monitor) metrics() *prometheus.Registry {
	registry := prometheus.NewRegistry()
	flag := func(name, help string, isSet func() bool) {
		registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 {
			if isSet() {
				return 1
			}
			return 0
		}))
	}
	flag("everpage_machine_primary", "1 while this machine has the primary lock, and its server admits clients.", m.isPrimary)
	flag("everpage_machine_ready", "1 while this machine runs the primary, or could take over.", m.isReady)
	for _, part := range Parts {
		options := prometheus.GaugeOpts{
			Name: "everpage_machine_silent_seconds", Help: "Time since a part of the holder has answered a probe.",
			ConstLabels: prometheus.Labels{"part": string(part)},
		}
		registry.MustRegister(prometheus.NewGaugeFunc(options, func() float64 {
			if h := m.holding.Load(); h != nil {
				return h.health.silenceOf(part).Seconds()
			}
			return 0
		}))
	}
	return registry
}
