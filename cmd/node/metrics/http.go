package metrics

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/pprof"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"everpage/cmd/node/follow"
)

// Serve answers metrics and health on l until ctx ends.
func Serve(ctx context.Context, l net.Listener, opt Options) error {
	s := &http.Server{Handler: handler(opt), ReadHeaderTimeout: 5 * time.Second}
	served := make(chan error, 1)
	go func() { served <- s.Serve(l) }()
	select {
	case err := <-served:
		return err
	case <-ctx.Done():
	}
	s.Close()
	<-served
	return ctx.Err()
}

func handler(opt Options) http.Handler {
	r := prometheus.NewRegistry()
	r.MustRegister(newCollector(opt), opt.Reads.seconds, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	mux := http.NewServeMux()
	mux.Handle("/metrics", promhttp.HandlerFor(r, promhttp.HandlerOpts{}))
	mux.HandleFunc("/livez", func(w http.ResponseWriter, _ *http.Request) {
		opt.Store.Stats() // as Follower.Status takes the locks that reads and ingest need: a node that hangs doesn't answer
		fmt.Fprintln(w, opt.Follower.Status().State)
	})
	mux.HandleFunc("/healthz", func(w http.ResponseWriter, _ *http.Request) {
		f := opt.Follower.Status()
		if f.State == follow.StateStopped {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		fmt.Fprintln(w, f.State)
	})
	mux.HandleFunc("/readyz", func(w http.ResponseWriter, _ *http.Request) {
		if reason := unready(opt.Follower.Status(), opt.Cluster.Err()); reason != "" {
			w.WriteHeader(http.StatusServiceUnavailable)
			fmt.Fprintln(w, reason)
			return
		}
		fmt.Fprintln(w, "ready")
	})
	if opt.Profiles {
		mux.HandleFunc("/debug/pprof/", pprof.Index)
		mux.HandleFunc("/debug/pprof/cmdline", pprof.Cmdline)
		mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
		mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	}
	return mux
}

// unready says why a node can't answer reads; empty if it can, or if there is nothing to read yet: then it waits for everpage attach.
func unready(f follow.Status, cluster error) string {
	switch {
	case cluster != nil:
		return "could not apply the cluster's Raft log: " + cluster.Error()
	case f.Consistent == 0 && f.State != follow.StateDetached:
		return "no LSN is readable yet: " + f.State
	}
	return ""
}
