package rpc

import (
	"maps"
	"slices"
	"strings"
	"sync"
)

// hosted has the sources that this node runs or has failed to run, by ID.
type hosted struct {
	mu      sync.RWMutex
	byID    map[string]hosting
	changed chan struct{} // closed and replaced with each change
}

// hosting is the state of one source on this node. In the zero value the source has not started.
type hosting struct {
	services *Services
	failure  error
}

func (h *hosted) get(id string) hosting {
	x, _ := h.watch(id)
	return x
}

func (h *hosted) watch(id string) (hosting, <-chan struct{}) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return h.byID[id], h.changed
}

func (h *hosted) set(id string, x hosting) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.byID == nil {
		h.byID = map[string]hosting{}
	}
	if h.byID[id] = x; x.services == nil && x.failure == nil {
		delete(h.byID, id)
	}
	close(h.changed)
	h.changed = make(chan struct{})
}

// Add routes the calls of a source to its Services.
func (s *Server) Add(n *Services) { s.hosted.set(n.source.ID, hosting{services: n}) }

// Remove ends the routing of a source's calls. Callers are told the failure, if there is one.
func (s *Server) Remove(id string, failure error) { s.hosted.set(id, hosting{failure: failure}) }

// Running lists the Services of the sources that run on this node: the default source first, then the others by name.
func (s *Server) Running() []*Services {
	s.hosted.mu.RLock()
	defer s.hosted.mu.RUnlock()
	var list []*Services
	for x := range maps.Values(s.hosted.byID) {
		if x.services != nil {
			list = append(list, x.services)
		}
	}
	slices.SortFunc(list, func(a, b *Services) int { return strings.Compare(a.source.Name, b.source.Name) })
	return list
}
