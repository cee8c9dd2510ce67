package metrics

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/pprof"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/rpc"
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

// handler serves the metrics and the health checks. A named source that has failed or hangs fails none of the checks:
// restarting the node, or taking it out of service, would harm all other sources.
func handler(opt Options) http.Handler {
	home := opt.Home.Parts()
	r := prometheus.NewRegistry()
	r.MustRegister(newCollector(opt.Home), opt.Reads.seconds, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	mux := http.NewServeMux()
	mux.Handle("/metrics", promhttp.HandlerFor(r, promhttp.HandlerOpts{}))
	mux.HandleFunc("/livez", func(w http.ResponseWriter, _ *http.Request) {
		home.Store.Stats() // as Follower.Status takes the locks that reads and ingest need: a node that hangs doesn't answer
		fmt.Fprintln(w, home.Follower.Status().State)
	})
	mux.HandleFunc("/healthz", func(w http.ResponseWriter, _ *http.Request) {
		f := home.Follower.Status()
		if f.State == follow.StateStopped {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		fmt.Fprintln(w, f.State)
		for _, h := range home.Server.Hosted() {
			if h.Failure != nil {
				fmt.Fprintf(w, "source %s has stopped\n", h.Name)
			}
		}
	})
	mux.HandleFunc("/readyz", func(w http.ResponseWriter, _ *http.Request) {
		if reason := unready(home.Follower.Status(), home.Server.Hosted()[1:], home.Cluster.Err()); reason != "" {
			w.WriteHeader(http.StatusServiceUnavailable)
			fmt.Fprintln(w, reason)
			return
		}
		fmt.Fprintln(w, "ready")
	})
	if opt.Profiles {
		mux.HandleFunc("/debug/pprof/", pprof.Index)
		// The arguments are left out: a restore command or a gossip key is a secret.
		mux.HandleFunc("/debug/pprof/cmdline", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "everpage") })
		mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
		mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	}
	return mux
}

// unready says why a node can't answer reads; empty if it can, or if there is nothing to read yet: then it waits for everpage attach.
// A node that serves a named source is ready even during the base backup of the default source, whose status is f.
func unready(f follow.Status, named []rpc.Hosted, cluster error) string {
	switch {
	case cluster != nil:
		return "could not apply the cluster's Raft log: " + cluster.Error()
	case slices.ContainsFunc(named, func(h rpc.Hosted) bool { return h.Services != nil }):
	case f.Beginning: // the status is that of a new history, and the old one stays readable
	case f.Consistent == 0 && f.State != follow.StateDetached:
		return "no LSN is readable yet: " + f.State
	}
	return ""
}
