package rpc

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
)

// hosted has the sources that this node runs or has failed to run, by ID. Each page read looks at it, so the map is
// replaced instead of locked.
type hosted struct {
	changing sync.Mutex
	byID     atomic.Pointer[map[string]hosting]
}

// hosting is the state of one source on this node. In the zero value the source has not started.
type hosting struct {
	services *Services
	failure  error
	*run     // set with services
}

// run lasts from Add to Remove.
type run struct {
	hasData atomic.Bool // see lacksData

	ctx     context.Context // ends with the run
	cancel  context.CancelFunc
	mu      sync.Mutex // orders new holders before the end
	holders sync.WaitGroup
}

// hold delays the end of the run until holders.Done is called. It fails if the run is ending.
func (r *run) hold() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ctx.Err() != nil {
		return false
	}
	r.holders.Add(1)
	return true
}

func (r *run) end() {
	r.mu.Lock()
	r.cancel()
	r.mu.Unlock()
	r.holders.Wait()
}

func (h *hosted) all() map[string]hosting {
	if m := h.byID.Load(); m != nil {
		return *m
	}
	return nil
}

func (h *hosted) get(id string) hosting { return h.all()[id] }

func (h *hosted) set(id string, x hosting) {
	h.changing.Lock()
	defer h.changing.Unlock()
	next := map[string]hosting{}
	maps.Copy(next, h.all())
	if next[id] = x; x.services == nil && x.failure == nil {
		delete(next, id)
	}
	h.byID.Store(&next)
}

// lacksData reports whether the running source is new on this node, and only other hosts can read its main branch yet.
func (x hosting) lacksData() bool {
	n := x.services
	if n.source.ID == "" || x.hasData.Load() {
		return false
	}
	view := n.cluster.State()
	if main := view.Branch(0); main == nil || !main.Imported {
		return false
	}
	for _, b := range view.Line(0) {
		if p, _ := n.store.Progress(b.Number); p.Consistent != 0 {
			x.hasData.Store(true)
			return false
		}
	}
	return slices.ContainsFunc(servingNodes(view), func(id string) bool { return id != n.cluster.ID() })
}

// Add routes the calls of a source to its Services.
func (s *Server) Add(n *Services) {
	r := &run{}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	s.hosted.set(n.source.ID, hosting{services: n, run: r})
}

// Remove ends the routing of a source's calls, cancels those under way and waits for them, so that its page store can be
// closed. Page reads are not waited for: a closed store refuses them. Callers are told the failure, if there is one.
func (s *Server) Remove(id string, failure error) {
	x := s.hosted.get(id)
	s.hosted.set(id, hosting{failure: failure})
	if x.run != nil {
		x.end()
	}
}

// Running lists the Services of the sources that run on this node: the default source first, then the others by name.
func (s *Server) Running() []*Services {
	var list []*Services
	for _, x := range s.hosted.all() {
		if x.services != nil {
			list = append(list, x.services)
		}
	}
	slices.SortFunc(list, func(a, b *Services) int { return strings.Compare(a.source.Name, b.source.Name) })
	return list
}
