package simpg

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// This file decides when commits return to their clients.

// SetSynchronous sets synchronous_standby_names to ANY quorum (names). A name may be "*". A quorum of 0 clears the
// setting, which releases the waiting commits. The setting survives restarts and failovers.
func (s *Server) SetSynchronous(quorum int, names ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.quorum = quorum
	s.synchronous = nil
	if quorum > 0 {
		s.synchronous = slices.Clone(names)
	}
	s.loaded = time.Now()
	s.acknowledge()
}

// Synchronous returns synchronous_standby_names.
func (s *Server) Synchronous() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.synchronousStandbyNames()
}

func (s *Server) synchronousStandbyNames() string {
	if s.quorum == 0 {
		return ""
	}
	list := `"` + strings.Join(s.synchronous, `", "`) + `"`
	return fmt.Sprintf("ANY %d (%s)", s.quorum, strings.ReplaceAll(list, `"*"`, "*"))
}

// acknowledge releases the commits that a quorum of the connected standbys has flushed.
func (s *Server) acknowledge() {
	for s.mount == nil && len(s.waiting) > 0 {
		commit := s.waiting[0]
		var names []string
		for _, c := range s.sessions {
			if c.isStandby() && c.flushed >= commit.LSN && s.isSynchronous(c.name) {
				names = append(names, c.name)
			}
		}
		if len(names) < s.quorum {
			return
		}
		slices.Sort(names)
		commit.standbys.Store(&names)
		s.waiting = s.waiting[1:]
	}
}

func (s *Server) isSynchronous(standby string) bool {
	return slices.ContainsFunc(s.synchronous, func(name string) bool { return name == "*" || strings.EqualFold(name, standby) })
}
