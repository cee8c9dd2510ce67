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
	// standbysEvery is how often the lead reads synchronous_standby_names while a node could be named that does not stream.
	standbysEvery = 5 * time.Second
	// standbysRarely is the same while all nodes stream.
	standbysRarely = time.Minute
	// leaveEvery is how often a retired host tries to leave, and leavePatience how long until its status says why it cannot.
	leaveEvery    = time.Second
	leavePatience = time.Minute
)

// Host is a follower's part in the placement of a source other than the default one. As the lead, it records which nodes
// the primary's commits wait for. Once it is retired, it removes its node from the hosts.
type Host struct {
	f         *Follower
	streaming atomic.Int32           // receivers that may acknowledge new WAL to the primary
	obstacle  atomic.Pointer[string] // why the node has not left

	// These belong to Run.
	asked   time.Time // for synchronous_standby_names
	askedOf uint64    // Follow.Epoch at that time
	retired time.Time // since when; zero: it is not
	ends    []walEnd  // of this node's WAL, once it had stopped streaming
	endsOf  uint64    // MapEpoch at that time
}

// walEnd is the WAL that this node has of a branch.
type walEnd struct {
	branch     uint32
	first, end pg.LSN // first is 0 if the spool has none of it
}

// Run does these duties until ctx ends.
func (h *Host) Run(ctx context.Context) error {
	c := h.f.cluster
	for {
		s, changed := c.Watch()
		wait := standbysEvery
		if fsm.Retired(s, c.ID()) {
			wait = leaveEvery
			h.tryToLeave(ctx, s)
		} else {
			h.retired, h.endsOf = time.Time{}, 0
			h.obstacle.Store(nil)
			if c.IsLeader() && h.standbysDue(s) {
				if err := h.recordStandbys(ctx, s); err != nil && ctx.Err() == nil {
					h.f.log.Warn("could not record the primary's synchronous_standby_names", "error", err)
				}
			}
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		case <-time.After(wait):
		}
	}
}

func (h *Host) standbysDue(s *cluster.State) bool {
	every := standbysRarely
	if slices.ContainsFunc(s.Whole().Nodes, func(n fsm.Node) bool {
		return s.Node(n.ID) == nil || s.Node(n.ID).State != command.Active || !streamsDirectly(h.f, s, n.ID)
	}) {
		every = standbysEvery
	}
	return h.askedOf != s.Follow.Epoch || time.Since(h.asked) >= every
}

// recordStandbys asks the primary whom its commits wait for. If it does not answer, the last answer stands.
func (h *Host) recordStandbys(ctx context.Context, s *cluster.State) error {
	h.asked, h.askedOf = time.Now(), s.Follow.Epoch
	if s.Follow.Conninfo == "" {
		return nil
	}
	asking, cancel := context.WithTimeout(ctx, slotTimeout)
	defer cancel()
	setting, err := stream.SynchronousNames(asking, s.Follow.Conninfo, h.f.ServerIdentity())
	if err != nil {
		h.f.log.Debug("could not read synchronous_standby_names", "error", err)
		return nil
	}
	standbys, _ := parseStandbys(setting)
	if standbys.Equal(s.Source.Standbys) {
		return nil
	}
	_, err = h.f.cluster.Propose(ctx, &command.SetStandbys{Standbys: standbys})
	return err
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
		if err := h.recordStandbys(ctx, s); err != nil {
			return err
		}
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
	_, err = h.f.cluster.Propose(ctx, &command.RemoveHost{Node: h.f.cluster.ID(), Epoch: s.MapEpoch})
	return err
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
			return nil, fmt.Errorf("its WAL of branch %d is not open, so it cannot be compared with that of the other hosts", b.Number)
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
			return fmt.Errorf("too few other hosts have the WAL of branch %d up to %s", e.branch, e.end)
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
			return fmt.Errorf("neither the object store nor another host is known to have the WAL of branch %d from %s on", e.branch, from)
		}
	}
	return nil
}

// warnings say why this node stays although it is to leave.
func (h *Host) warnings(s *cluster.State) []string {
	if text := h.obstacle.Load(); text != nil {
		return []string{*text}
	}
	if me := s.Source.Host(h.f.cluster.ID()); me != nil && me.Leaving && s.Source.Standbys.Lists(h.f.opt.Node) {
		return []string{fmt.Sprintf("node %s keeps receiving WAL because the primary's synchronous_standby_names names it; "+
			"remove it from that setting before you remove the node", h.f.opt.Node)}
	}
	return nil
}

// streamsDirectly reports whether a node receives WAL from the primary itself. The nodes that commits may wait for do, as
// does the importer, and then the first live nodes by name until there are Options.Direct.
func streamsDirectly(f *Follower, s *cluster.State, id string) bool {
	standbys := s.Source.Standbys
	switch n := s.Node(id); {
	case n == nil && s.Source.ID != "", fsm.Retired(s, id):
		return false
	case n != nil && (standbys.Any > 0 || standbys.Lists(n.Name) || s.Follow.Importer == id):
		return true
	}
	ahead, passed := 0, false
	for _, x := range s.Nodes {
		passed = passed || x.ID == id
		if alive, _ := f.cluster.Alive(x.ID); alive && (standbys.Lists(x.Name) || !passed && x.State == command.Active) {
			ahead++
		}
	}
	return ahead < f.opt.Direct
}
