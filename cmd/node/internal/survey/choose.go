package survey

import (
	"errors"
	"fmt"
	"slices"

	"everpage/wal/pg"
)

// This file chooses the next step of a search, in which a node looks for WAL that no stream brings.

// Need is the reason for a search. It says what is known about the primary.
type Need int

const (
	// Exchange: the primary sends nothing now, or has left the timeline. Peers may have received more. This search is
	// frequent and concludes nothing, so the peers need not be asked first.
	Exchange Need = iota
	// Gap: the primary has told this node that it has removed the next WAL.
	Gap
	// PeerGap: this node streams from peers, so the primary would tell that only to them.
	PeerGap
	// Stall: the primary is not filling the spool, and nothing else has for a while.
	Stall
)

// Outcome is how an attempt to fetch has ended, whether or not it has brought WAL.
type Outcome int

const (
	Untried      Outcome = iota
	Exhausted            // the holder has nothing more that continues the spool, or is not configured
	Denied               // a peer has trimmed the next WAL, or has no spool to send from; it may have later WAL
	Inconclusive         // anything else, such as a failure
)

// Attempt is the result of fetching from one holder.
type Attempt struct {
	Outcome Outcome
	Err     error
}

// Role is what a lineage is to the node that receives it.
type Role int

const (
	Followed   Role = iota // the primary is on its timeline, as far as the cluster knows
	Ancestor               // it is needed only up to a switch point
	BaseBackup             // its base backup is not consistent yet
)

// Self describes the node that searches.
type Self struct {
	Positions
	From  pg.LSN // where fetching starts: Spooled, or the start of a segment if the spool is empty
	Leads bool
	Role  Role
}

// Survey is all that a search knows about the holders of one lineage.
type Survey struct {
	Need    Need
	Began   pg.LSN // where this node's WAL ended when the need arose
	Self    Self
	Peers   Holders // as they answered before the first attempt
	Archive Attempt
	Restore Attempt // of this node's restore command
}

// grew reports whether the spool has grown, from whatever source. What the primary has said is then outdated.
func (s Survey) grew() bool { return s.Self.Spooled > s.Began }

// Action is the next attempt of a search, or its verdict.
type Action int

const (
	Wait      Action = iota // nothing was found, and nothing follows from that; search again later
	AwaitPeer               // likewise, but the restore command of Choice.Peer may find the WAL
	Found                   // the spool has grown

	FromPeer // fetch from Choice.Peer
	FromArchive
	FromRestore

	RepeatBackup // the base backup cannot become consistent
	Refill       // peers have gone on, but the WAL in between cannot be had; copy the lineage from them
	Gone         // nobody has the WAL; the history ends here
)

// Choice is the result of Choose.
type Choice struct {
	Action   Action
	Peer     Holder
	Obstacle error // with Wait: what the user may have to correct, or nil
}

// Choose returns the next step of a search. It chooses no holder that has been tried, so every search ends.
//
// Peers come first, since they have the newest WAL. The restore command comes last, since it is the slowest.
func Choose(s Survey) Choice {
	switch s.Need {
	case Gap:
		return s.chooseInGap()
	case Stall:
		return s.chooseInStall()
	case PeerGap:
		// A peer whose gap is earlier gets the WAL from this node's spool.
		if s.Restore.Outcome == Untried && s.Peers.AnyInGap(s.Self.From, ^pg.LSN(0)) {
			return Choice{Action: FromRestore}
		}
	case Exchange:
		if h, ok := s.Peers.untried(); ok {
			return Choice{Action: FromPeer, Peer: h}
		}
	}
	if s.grew() {
		return Choice{Action: Found}
	}
	return Choice{Action: Wait}
}

// chooseInGap tries every holder, even a peer that was too slow to report. Gone gives up all later commits, so it needs
// the word of each of them.
//
// The peers have reported before they are tried. If one says that its restore command has reached a hole, the attempt
// therefore gets all that it has restored.
func (s Survey) chooseInGap() Choice {
	if h, ok := s.Peers.untried(); ok {
		return Choice{Action: FromPeer, Peer: h}
	}
	restorers := s.Peers.Where(func(h Holder) bool { return h.MayRestore })
	switch {
	case s.Archive.Outcome == Untried:
		return Choice{Action: FromArchive}
	case s.grew():
		return Choice{Action: Found}
	case s.Restore.Outcome == Untried:
		return Choice{Action: FromRestore}
	case s.Self.Role == Ancestor: // the history has gone on, so this is a case for Stall
		return Choice{Action: Wait}
	case s.Self.Role == BaseBackup: // no peer has the lineage yet
		return Choice{Action: RepeatBackup}
	case s.Restore.Err != nil:
		return Choice{Action: Wait, Obstacle: s.Restore.Err}
	case len(restorers) > 0:
		return Choice{Action: AwaitPeer, Peer: restorers[0]}
	case !s.Self.Leads, s.Restore.Outcome != Exhausted:
		return Choice{Action: Wait}
	}
	if err := s.doubts(); err != nil {
		return Choice{Action: Wait, Obstacle: fmt.Errorf("could not check the other nodes or the object store for it: %w", err)}
	}
	if s.Self.Readable < s.Self.Spooled { // the history must get all that was received
		return Choice{Action: Wait}
	}
	return Choice{Action: Gone}
}

// doubts returns the reasons why a peer or the archive may have more WAL than this node, or nil.
func (s Survey) doubts() error {
	var doubts []error
	for _, h := range s.Peers {
		switch {
		case h.State == Silent:
			doubts = append(doubts, fmt.Errorf("node %s does not respond", h.Name))
		case h.State == Unopened:
			doubts = append(doubts, fmt.Errorf("node %s has not opened its WAL yet", h.Name))
		case h.State == Running && h.Attempt.Outcome == Denied && h.Spooled == 0 && h.End() <= s.Self.End():
			// It has received nothing since it copied the lineage. An empty spool denies every request.
		case h.Attempt.Outcome != Exhausted:
			doubts = append(doubts, fmt.Errorf("fetching from node %s: %w", h.Name, h.Attempt.Err))
		}
	}
	if s.Archive.Outcome != Exhausted {
		doubts = append(doubts, fmt.Errorf("reading the archive: %w", s.Archive.Err))
	}
	return errors.Join(doubts...)
}

// chooseInStall finds out whether this node can still reach the peers that are ahead of it.
//
// Unlike Gone, Refill gives up no commit and does not claim that nobody has the WAL: the node discards only what it has
// found elsewhere. A silent peer or a failing archive therefore does not prevent it, or one lost node would keep a second
// from healing. A refill is costly, though, so it waits for a peer that is ahead and may yet send the WAL.
func (s Survey) chooseInStall() Choice {
	if s.grew() {
		return Choice{Action: Found}
	}
	ahead := s.Peers.Where(func(h Holder) bool { return h.End() > s.Self.End() })
	if h, ok := ahead.untried(); ok {
		return Choice{Action: FromPeer, Peer: h}
	}
	maySend := slices.ContainsFunc(ahead, func(h Holder) bool { return h.State != Running || h.Attempt.Outcome != Denied })
	switch {
	case len(ahead) == 0, maySend:
		return Choice{Action: Wait}
	case s.Archive.Outcome == Untried:
		return Choice{Action: FromArchive}
	}
	return Choice{Action: Refill}
}

// untried returns the next peer to fetch from. Those that seem to be down come last, since they take long to fail.
func (hs Holders) untried() (Holder, bool) {
	for _, h := range hs.aliveFirst() {
		if h.Attempt.Outcome == Untried {
			return h, true
		}
	}
	return Holder{}, false
}

// Record notes the result of the attempt that a choice has asked for.
func (s *Survey) Record(c Choice, a Attempt) {
	switch c.Action {
	case FromPeer:
		i := slices.IndexFunc(s.Peers, func(h Holder) bool { return h.ID == c.Peer.ID })
		s.Peers[i].Attempt = a
	case FromArchive:
		s.Archive = a
	case FromRestore:
		s.Restore = a
	}
}
