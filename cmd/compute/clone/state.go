package clone

import (
	"cmp"
	"fmt"
	"time"

	"everpage/cmd/internal/hint"
	"everpage/pageapi"
	"everpage/wal/disk"
)

// State is a clone and its status.
type State struct {
	*Clone
	State       string `json:"state"`             // one of the constants below
	Problem     string `json:"problem,omitempty"` // why it does not run, or what needs attention
	URI         string `json:"uri,omitempty"`
	Bytes       int64  `json:"bytes"` // of its data on disk
	Connections int    `json:"connections"`
	Complete    bool   `json:"complete"`             // all pages are in its directory
	Unreadable  bool   `json:"unreadable,omitempty"` // the last poll of the cluster did not find its pages
	// Stalled says that all pages are fetched but for damaged ones.
	Stalled bool `json:"stalled,omitempty"`
	// Fetched are the bytes of pages that are looked after while all are fetched, of Total.
	Fetched int64 `json:"fetched,omitempty"`
	Total   int64 `json:"total,omitempty"`
}

// The states that users see. Unfinished clones have no phase yet, and Lost overrides the state of any phase.
const (
	Running    = "running"
	Starting   = "starting"
	Stopped    = "stopped"
	Failed     = "failed" // and retried
	Unfinished = "unfinished"
	Lost       = "lost" // the cluster does not have its history: reads of pages that are not local fail
)

// named is the clone's source unless that is the default one.
func (c *Clone) named() string {
	if c.Source == pageapi.DefaultSource {
		return ""
	}
	return c.Source
}

// leaseWarning is how long before the end of a lease its clone's state tells of it.
const leaseWarning = 24 * time.Hour

// tell describes the clone for people. It may be called by any goroutine. Without measure the size is the one measured
// last: with many files that takes longer than a start.
func (k *keeper) tell(measure bool) State {
	k.mu.Lock()
	s := State{Clone: k.clone, State: phases[k.phase].state}
	if k.problem != nil {
		s.Problem = k.problem.Error()
	}
	server, running := k.Server, k.phase == phaseRunning
	k.mu.Unlock()
	if running && s.Kind() != KindRestore {
		s.URI = k.home.URI(s.Clone, s.Clone.database())
		if server.Alive() {
			s.Connections = connections(server)
		}
	}
	if (measure && s.Lease.ID != 0) || (s.Kind() == KindRestore && running) {
		k.source.awaitFirstPoll()
	}
	s.Complete = s.complete(k.home)
	s.addSourceProblem(k.source.errs())
	s.Problem = cmp.Or(s.Problem, s.IsolationWarning())
	if s.MountID != "" && !s.Complete {
		status := k.home.mountStatus(s.Name)
		s.Fetched, s.Total = status.TotalBytes-status.RemoteBytes, status.TotalBytes
		s.Problem = cmp.Or(s.Problem, status.Problem)
	} else if s.Hydrate {
		s.Fetched, s.Total = k.home.fetched(s.Name)
	}
	if s.Hydrate && !s.Complete && running && !s.Unreadable {
		lost := k.home.lostPages(s.Name)
		s.Stalled, s.Problem = lost != "", cmp.Or(lost, s.Problem)
	}
	s.Bytes = k.bytes.Load()
	if measure || s.Bytes == 0 {
		s.Bytes = disk.Used(k.home.data(s.Name))
		k.bytes.Store(s.Bytes)
	}
	return s
}

// addSourceProblem reports the errors of the last poll of the cluster and of the last renewal, or a lease that ends.
func (s *State) addSourceProblem(pages, lease error) {
	s.Unreadable = pages != nil && !s.Complete
	switch {
	case s.Complete:
	case isLost(pages):
		s.State, s.Problem = Lost, "its pages are lost: "+pages.Error()
		if ended := s.Lease.Expires; s.Lease.ID != 0 && time.Now().After(ended) {
			s.Problem = fmt.Sprintf("its lease expired at %s, and %s", ended.Local().Format(time.DateTime), s.Problem)
		}
	case pages != nil && (s.Problem == "" || s.State != Stopped):
		s.Problem = fmt.Sprintf(`its pages cannot be read now: %v; if the cluster has moved, run "%s --server HOST:PORT"`, pages, s.startCommand())
	case lease != nil:
		s.Problem = cmp.Or(s.Problem, fmt.Sprintf("could not renew its lease, which expires at %s: %v", s.Lease.Expires.Local().Format(time.DateTime), lease))
	}
	if l := s.Lease; l.ID != 0 && time.Now().After(l.Expires) {
		s.Problem = cmp.Or(s.Problem, fmt.Sprintf(hint.For(s.named(), `its lease expired at %s, so its pages may have been deleted; if "everpage info" no longer shows %s, delete the clone`), l.Expires.Local().Format(time.DateTime), s.LSN))
	} else if l.ID != 0 && time.Until(l.Expires) < min(leaseWarning, l.For/2) {
		s.Problem = cmp.Or(s.Problem, fmt.Sprintf("its lease expires at %s; check that the cluster is reachable", l.Expires.Local().Format(time.DateTime)))
	}
}

func (c *Clone) startCommand() string {
	if c.Kind() == KindRestore {
		return "everpage restore " + hint.Quote(c.Dir) + " --remount"
	}
	return "everpage clone start " + c.Name
}
