// Package hostplan decides which nodes host each source other than the default one, and which host leads it. It is a pure
// function of the cluster's state and of what is known about the nodes. Package placement then spreads a source's shards
// over its hosts, and a leaving host removes itself.
package hostplan

import (
	"slices"
	"time"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
)

// Conditions are what the Raft leader has observed.
type Conditions struct {
	// Down is how long a node has been unreachable; 0 if it is reachable.
	Down func(node string) time.Duration
	// A lead is replaced after it has been down for LeadAfter, and a host after DeadAfter.
	LeadAfter, DeadAfter time.Duration
	// Unfit has the hosts that are reachable, but do not run the source or are far behind.
	Unfit map[Stay]bool
	// Stalled has the IDs of the sources that have been moving for so long that others no longer wait for them.
	Stalled map[string]bool
}

// Stay is a source on a node, by their IDs.
type Stay struct{ Source, Node string }

// Step is a command for one source.
type Step struct {
	Source  fsm.SourceInfo
	Node    string // name of the node that the command is about
	Command command.Command
	Why     string
}

// maxArriving bounds the sources that are copied to one node at a time.
const maxArriving = 4

// Plan returns the next steps, at most one for each source, and the IDs of the sources whose shards are moving.
//
// Repairs come first. A source is moved for balance only while no other one moves, and only if that spreads it over more
// zones, or keeps its zones and makes the sum of squares of the nodes' loads smaller. Plans therefore come to an end.
func Plan(s *fsm.State, c Conditions) (steps []Step, moving []string) {
	p := newPlanner(s, c)
	busy := false
	for _, src := range p.sources {
		if src.moving {
			moving = append(moving, src.ID)
			busy = busy || !c.Stalled[src.ID]
		}
		if !p.replaceLead(src) {
			p.repair(src)
		}
	}
	if len(p.steps) == 0 && !busy {
		p.balance()
	}
	if len(p.steps) == 0 {
		p.balanceLeads()
	}
	return p.steps, moving
}

// First chooses the hosts of a new source, with its lead first. It returns none if no active node is reachable.
func First(s *fsm.State, standbys command.Standbys, alive func(node string) bool) (hosts []string) {
	p := newPlanner(s, Conditions{DeadAfter: 1, Down: func(node string) time.Duration {
		if alive(node) {
			return 0
		}
		return 1
	}})
	src := p.newSource(&fsm.Source{SourceInfo: fsm.SourceInfo{Standbys: standbys}})
	for _, n := range p.nodes {
		if n.available() && src.pins(n) {
			src.good = append(src.good, n)
		}
	}
	for len(src.good) < src.want {
		n := p.destination(src)
		if n == nil {
			break
		}
		src.good = append(src.good, n)
	}
	slices.SortStableFunc(src.good, func(a, b *node) int { return a.leads - b.leads })
	for _, n := range src.good {
		hosts = append(hosts, n.ID)
	}
	return hosts
}

func (p *planner) step(src *source, n *node, c command.Command, why string) {
	p.steps = append(p.steps, Step{src.SourceInfo, n.Name, c, why})
}

// repair plans one step towards the number of hosts that a source should have, on nodes that may keep it.
func (p *planner) repair(src *source) {
	for _, n := range p.nodes {
		h := src.Host(n.ID)
		switch {
		case src.pins(n) && n.down == 0 && src.reachable && (h == nil || h.Leaving && n.usable()):
			// A draining node gets no shards, but commits wait for it.
			p.add(src, n, "synchronous_standby_names names the node")
			return
		case h == nil || h.Leaving:
		case n.State == command.Draining && len(src.good) >= max(src.want, 1):
			p.retire(src, n, "the node is being drained")
			return
		case n.dead && len(src.good) >= max(src.keep, 1):
			p.retire(src, n, "the node is dead")
			return
		}
	}
	switch {
	case len(src.good) < src.want && src.reachable:
		if n := p.destination(src); n != nil && n.arriving < maxArriving {
			p.add(src, n, "the source has too few hosts")
		}
	case len(src.good) > src.want && src.allUp():
		if n := src.surplus(); n != nil {
			p.retire(src, n, "the source has more hosts than it needs")
		}
	}
}

func (p *planner) add(src *source, n *node, why string) {
	n.load += src.weight
	n.arriving++
	// SetHost is refused unless some host stays. Until there is one, a draining node is not marked as leaving.
	p.step(src, n, &command.SetHost{Node: n.ID, Leaving: !n.usable() && len(src.good) > 0}, why)
}

func (p *planner) retire(src *source, n *node, why string) {
	n.load -= src.weight
	p.step(src, n, &command.SetHost{Node: n.ID, Leaving: true}, why)
}

// destination is the best node for another host: in the zone that has the fewest, then one that still has shards of the
// source, then the least loaded.
func (p *planner) destination(src *source) *node {
	return best(p.nodes, func(n *node) (rank, bool) {
		return rank{src.inZone(n.Zone), unless(src.serves(n)), n.load}, n.available() && !slices.Contains(src.good, n)
	})
}

// surplus is the host that a source needs least; nil if commits wait for all of them.
func (src *source) surplus() *node {
	return best(src.good, func(n *node) (rank, bool) {
		return rank{-src.inZone(n.Zone), -unless(src.serves(n)), -n.load}, !src.pins(n)
	})
}

// balance plans the one exchange of hosts that improves the distribution most.
func (p *planner) balance() {
	var chosen *source
	var from, to *node
	var lowest rank
	for _, src := range p.sources {
		if !src.movable() {
			continue
		}
		for _, a := range src.good {
			if src.pins(a) {
				continue
			}
			for _, b := range p.nodes {
				if !b.available() || src.Host(b.ID) != nil {
					continue
				}
				// Both are proportional to the change of a sum of squares: of the hosts by zone, and of the loads.
				zones, loads := 0, b.load+src.weight-a.load
				if a.Zone != b.Zone {
					zones = src.inZone(b.Zone) + 1 - src.inZone(a.Zone)
				}
				r := rank{zones, loads, -unless(src.Lead == a.ID)}
				if (zones < 0 || zones == 0 && loads < 0) && (chosen == nil || r.less(lowest)) {
					chosen, from, to, lowest = src, a, b, r
				}
			}
		}
	}
	if chosen != nil {
		p.step(chosen, to, &command.SetHost{Node: to.ID, Replaces: from.ID}, "it replaces node "+from.Name+" to even out zones and load")
	}
}

// replaceLead plans another lead for one that is down, leaving or without data. It reports whether it did.
func (p *planner) replaceLead(src *source) bool {
	lead := p.byID[src.Lead]
	gone := lead.down >= max(p.LeadAfter, 1)
	if !gone && !src.Host(lead.ID).Leaving && (src.has(lead) || src.Follow.Importer != "") {
		return false
	}
	next := best(p.nodes, func(n *node) (rank, bool) {
		h := src.Host(n.ID)
		if h == nil || n == lead || n.down > 0 {
			return rank{}, false
		}
		// A lead that is down is replaced by any host, which may then have to take over a base backup.
		fit := src.has(n) && !p.Unfit[Stay{src.ID, n.ID}]
		return rank{unless(fit), unless(!h.Leaving), n.leads}, gone || fit && !h.Leaving
	})
	if next == nil {
		return false
	}
	why := "the lead is leaving, or has no shards"
	if gone {
		why = "the lead is unreachable"
	}
	p.lead(src, next, why)
	return true
}

func (p *planner) lead(src *source, n *node, why string) {
	p.byID[src.Lead].leads--
	n.leads++
	p.step(src, n, &command.SetLead{Node: n.ID, Term: src.Term}, why)
}

// balanceLeads moves one lead to a host that leads at least two sources fewer.
func (p *planner) balanceLeads() {
	for _, src := range p.sources {
		if !src.movable() || src.HandedOver { // the lead would go back to a node that gave it up
			continue
		}
		next := best(src.good, func(n *node) (rank, bool) {
			return rank{n.leads}, n.leads+2 <= p.byID[src.Lead].leads && src.has(n) && !p.Unfit[Stay{src.ID, n.ID}]
		})
		if next != nil {
			p.lead(src, next, "it leads fewer sources")
			return
		}
	}
}

// rank orders choices by several criteria. Lower is better.
type rank [3]int

func (r rank) less(o rank) bool { return slices.Compare(r[:], o[:]) < 0 }

// unless ranks what is preferred first.
func unless(preferred bool) int {
	if preferred {
		return 0
	}
	return 1
}

// best is the first eligible node of the lowest rank; nil if none is eligible.
func best(nodes []*node, judge func(*node) (r rank, eligible bool)) (found *node) {
	var lowest rank
	for _, n := range nodes {
		if r, ok := judge(n); ok && (found == nil || r.less(lowest)) {
			found, lowest = n, r
		}
	}
	return found
}
