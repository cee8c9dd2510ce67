package chunk

import "time"

// This file tells the supplier of a lineage's WAL whether readers are waiting for it. Store.mu guards the state.

// demandLasts is how long a demand outlives the wait that caused it, since a client that needs new WAL usually does again.
const demandLasts = 2 * time.Second

type demand struct {
	until  time.Time
	raised chan struct{} // closed at the next demand; nil if nobody has asked for it
}

func (d *demand) raise() {
	d.until = time.Now().Add(demandLasts)
	if d.raised != nil {
		close(d.raised)
		d.raised = nil
	}
}

// Demand records that a reader needs more of a lineage than is readable. Wait does so by itself.
func (s *Store) Demand(branch uint32) {
	b := s.branch(branch)
	s.mu.Lock()
	defer s.mu.Unlock()
	b.demand.raise()
}

// Demanded returns a channel that is closed once a reader waits for more of a lineage, or if one has just done so.
func (s *Store) Demanded(branch uint32) <-chan struct{} {
	b := s.branch(branch)
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(b.waiting) > 0 || time.Now().Before(b.demand.until) {
		now := make(chan struct{})
		close(now)
		return now
	}
	if b.demand.raised == nil {
		b.demand.raised = make(chan struct{})
	}
	return b.demand.raised
}
