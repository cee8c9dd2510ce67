package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

const (
	// leaveEvery is how often a retired host tries to leave, and leavePatience how long until its status says why it cannot.
	leaveEvery    = time.Second
	leavePatience = time.Minute
)

// Host is a follower's part in the placement of a source. It watches which nodes the primary's commits wait for. Once
// it is retired from a source other than the default one, it removes its node from the hosts.
type Host struct {
	f         *Follower
	streaming atomic.Int32                     // receivers that may acknowledge new WAL to the primary
	obstacle  atomic.Pointer[string]           // why the node has not left
	needed    atomic.Bool                      // it is not chosen, but streams because commits would hang otherwise
	seen      atomic.Pointer[command.Standbys] // as this node last read them

	// These belong to run.
	activity stream.Activity // as of the last checkCommits
	asked    time.Time       // for synchronous_standby_names
	askedOf  uint64          // Follow.Epoch at that time
	retired  time.Time       // since when; zero: it is not
	ends     []walEnd        // of this node's WAL, once it had stopped streaming
	endsOf   uint64          // MapEpoch at that time
}

// walEnd is the WAL that this node has of a branch.
type walEnd struct {
	branch     uint32
	first, end pg.LSN // first is 0 if the spool has none of it
}

// run does these duties until ctx ends.
func (h *Host) run(ctx context.Context) {
	c := h.f.cluster
	for {
		s, changed := c.Watch()
		wait := h.f.opt.Duties.Scale(standbysEvery)
		if fsm.Retired(s, c.ID()) {
			wait = leaveEvery
			h.forgetDuties()
			h.tryToLeave(ctx, s)
		} else {
			h.retired, h.endsOf = time.Time{}, 0
			h.obstacle.Store(nil)
			if s.Source.ID != "" { // with an asterisk, all hosts that are not retired stream
				h.needed.Store(false)
			}
			h.watchStandbys(ctx, s)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-time.After(wait):
		}
	}
}

func (h *Host) tryToLeave(ctx context.Context, s *cluster.State) {
	if h.retired.IsZero() {
		h.retired, h.asked = time.Now(), time.Time{} // the lead may not have seen the latest setting yet
	}
	err := h.leave(ctx, s)
	if err != nil && time.Since(h.retired) > leavePatience {
		text := "this node cannot give up the source yet: " + err.Error()
		if h.obstacle.Swap(&text) == nil {
			h.f.log.Warn(text)
		}
	}
}

// leave removes this node from the hosts, if it can no longer have acknowledged WAL that would be lost with it. Whatever
// could let it stream again changes the map's epoch, and the removal is then refused.
func (h *Host) leave(ctx context.Context, s *cluster.State) (err error) {
	if time.Since(h.asked) >= standbysEvery {
		if err := h.updateNeeded(ctx, s); err != nil {
			return err
		}
	}
	if h.needed.Load() {
		return errors.New("the primary's commits need it as a synchronous standby")
	}
	if h.streaming.Load() > 0 {
		return errors.New("it still streams from the primary")
	}
	if h.endsOf != s.MapEpoch { // what it receives later comes from other hosts
		if h.ends, err = h.walEnds(s); err != nil {
			h.endsOf = 0
			return err
		}
		h.endsOf = s.MapEpoch
	}
	if err := h.checkHandedOver(ctx, s); err != nil {
		return err
	}
	if h.f.opt.MayLeave != nil {
		if err := h.f.opt.MayLeave(ctx); err != nil {
			return err
		}
	}
	if err := h.mayStopStreaming(ctx); err != nil {
		return err
	}
	_, err = h.f.cluster.Propose(ctx, &command.RemoveHost{Node: h.f.cluster.ID(), Epoch: s.MapEpoch})
	return err
}

// updateNeeded decides whether a retired host has to stream. Recording the setting changes the map's epoch before it does.
func (h *Host) updateNeeded(ctx context.Context, s *cluster.State) error {
	if _, known := h.readStandbys(ctx, s); !known && s.Follow.Conninfo != "" {
		return nil
	}
	needed := h.mayStopStreaming(ctx) != nil
	if seen := h.seen.Load(); s.Follow.Conninfo != "" && (needed && !h.needed.Load() || !seen.Equal(s.Source.Standbys)) {
		if _, err := h.f.cluster.Propose(ctx, &command.SetStandbys{Standbys: *seen}); err != nil {
			return err
		}
	}
	h.needed.Store(needed && s.Follow.Conninfo != "")
	return nil
}

func (h *Host) walEnds(s *cluster.State) (ends []walEnd, _ error) {
	spooled, err := tails(s, 0)
	if err != nil {
		return nil, err
	}
	for _, b := range s.Branches {
		if _, here := h.f.store.Progress(b.Number); !here || !b.Imported {
			continue
		}
		h.f.mu.Lock()
		spool, tried := h.f.spools[b.Number]
		h.f.mu.Unlock()
		stored, _ := h.f.store.Durable(b.Number)
		e := walEnd{branch: b.Number, end: stored.Resume}
		if spool != nil {
			e.first, e.end = spool.First(), max(e.end, spool.Durable())
		} else if !tried && slices.ContainsFunc(spooled, func(t tail) bool { return t.Branch == b.Number }) {
			return nil, fmt.Errorf("its WAL of lineage %d is not open, so it cannot be compared with that of the other hosts", b.Number)
		}
		ends = append(ends, e)
	}
	return ends, nil
}

// checkHandedOver fails unless the hosts that stay have this node's WAL: of main as many as there are replicas, and of any
// other branch one. One of them must also have the part of it that the archive may lack.
func (h *Host) checkHandedOver(ctx context.Context, s *cluster.State) error {
	progress := h.f.peers.Progress(ctx, h.f.cluster)
	for _, e := range h.ends {
		b := s.Branch(e.branch)
		if b == nil {
			continue
		}
		var have []string
		for _, n := range s.Nodes {
			for _, p := range progress[n.ID].GetBranches() {
				if n.State == command.Active && p.Branch == e.branch && pg.LSN(max(p.SpoolDurable, p.Stored)) >= e.end {
					have = append(have, h.f.cluster.PageAddress(n.ID))
				}
			}
		}
		if len(have) == 0 || e.branch == s.Main && len(have) < s.WantReplicas() {
			return fmt.Errorf("too few other hosts have the WAL of lineage %d up to %s", e.branch, e.end)
		}
		backup, _ := s.Manifest(e.branch, placement.Metadata)
		from := max(e.first, backup.LSN)
		if h.f.opt.Objects == nil || e.first == 0 || from >= e.end {
			continue
		}
		reader := &feed{Follower: h.f, st: target{Branch: e.branch, Timeline: b.Timeline}}
		if !slices.ContainsFunc(have, func(address string) bool {
			asking, cancel := context.WithTimeout(ctx, tailWait)
			defer cancel()
			_, done, err := reader.peerWAL(asking, address, from, e.end)
			if err == nil {
				done()
			}
			return err == nil
		}) {
			return fmt.Errorf("neither the object store nor another host is known to have the WAL of lineage %d from %s on", e.branch, from)
		}
	}
	return nil
}

// warnings say why this node stays although it is to leave.
func (h *Host) warnings(s *cluster.State) []string {
	if text := h.obstacle.Load(); text != nil {
		return []string{*text}
	}
	if me := s.Node(h.f.cluster.ID()); me != nil && me.State == command.Draining && h.standbys(s).Lists(h.f.opt.Node) {
		return []string{fmt.Sprintf("node %s keeps receiving WAL because the primary's synchronous_standby_names names it; "+
			"remove it from that setting before you remove the node", h.f.opt.Node)}
	}
	return nil
}
