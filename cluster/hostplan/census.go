package hostplan

import (
	"cmp"
	"slices"
	"time"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
)

const (
	// bytesPerSet is the size for which a source gets one more set of hosts, each set with one host for each replica.
	bytesPerSet = 64 << 30
	// bytesPerLoad is the stored size that loads a node as much as receiving one more source.
	bytesPerLoad = 8 << 30
)

type planner struct {
	Conditions
	replicas int
	usable   int // nodes that are active and not dead
	active   int // the same, including the dead ones
	nodes    []*node
	byID     map[string]*node
	sources  []*source
	steps    []Step
}

type node struct {
	fsm.Node
	down     time.Duration
	dead     bool
	load     int // the weights of the sources that stay on it
	leads    int
	arriving int // sources that are being copied to it
}

// usable reports whether the node may keep its sources, and available whether it can also take another one now.
func (n *node) usable() bool    { return n.State == command.Active && !n.dead }
func (n *node) available() bool { return n.usable() && n.down == 0 }

type source struct {
	*fsm.Source
	good      []*node // the hosts that are usable and not leaving
	want      int     // how many of those it should have now
	keep      int     // how many it must have before a dead host is given up, which may return with all it had
	weight    int     // its part of a host's load
	history   bool    // it has something to copy
	reachable bool    // a new host could get its history now
	moving    bool
}

func newPlanner(s *fsm.State, c Conditions) *planner {
	p := &planner{Conditions: c, replicas: cmp.Or(s.Replicas, fsm.MaxReplicas), byID: map[string]*node{}}
	for _, member := range s.Nodes {
		n := &node{Node: member, down: c.Down(member.ID)}
		n.dead = n.down >= max(c.DeadAfter, 1)
		p.nodes, p.byID[n.ID] = append(p.nodes, n), n
		if n.State == command.Active {
			p.active++
		}
		if n.usable() {
			p.usable++
		}
	}
	for _, stored := range s.Sources {
		if !stored.Purging() {
			src := p.newSource(stored)
			p.count(src)
			p.sources = append(p.sources, src)
		}
	}
	return p
}

func (p *planner) newSource(stored *fsm.Source) *source {
	src := &source{Source: stored, history: fsm.HasHistory(stored.Branches)}
	sets := int(min(1+src.Bytes/bytesPerSet, uint64(max(len(src.Map), 1)))) // a shard is not divided
	hosts := max(sets*p.replicas, src.Standbys.Any)
	src.want, src.keep = min(hosts, p.usable), min(hosts, p.active)
	src.weight = 1 + int(src.Bytes/bytesPerLoad)*min(p.replicas, src.want)/max(src.want, 1)
	return src
}

// count adds a source to the loads of its hosts, and finds out whether its shards are moving.
func (p *planner) count(src *source) {
	p.byID[src.Lead].leads++
	src.reachable = !src.history
	for _, h := range src.Hosts {
		n := p.byID[h.Node]
		if !h.Leaving {
			n.load += src.weight
		}
		if !h.Leaving && n.usable() {
			src.good = append(src.good, n)
		}
		src.reachable = src.reachable || n.down == 0 && src.serves(n)
		src.moving = src.moving || h.Leaving && n.down == 0 && !src.pins(n)
	}
	if src.Follow.Importer != "" { // placement waits for the base backup
		src.moving = false
		return
	}
	short := slices.ContainsFunc(src.Map, func(a placement.Assignment) bool {
		have := 0
		for _, n := range src.good {
			if r := a.Replica(n.ID); r != nil && r.Role.Complete() {
				have++
			}
		}
		return have < min(p.replicas, len(src.good))
	})
	for _, n := range src.good {
		joining := slices.ContainsFunc(src.Map, func(a placement.Assignment) bool {
			r := a.Replica(n.ID)
			return r != nil && r.Role == placement.Joining
		})
		if joining || short && !src.serves(n) {
			src.moving = true
			if !p.Stalled[src.ID] {
				n.arriving++
			}
		}
	}
}

// pins reports whether the primary's commits may wait for a node by its name.
func (src *source) pins(n *node) bool { return src.Standbys.Lists(n.Name) }

func (src *source) serves(n *node) bool { return fsm.Serves(src.Map, n.ID) }

// has reports whether a host has the source, or there is nothing to have.
func (src *source) has(n *node) bool { return !src.history || src.serves(n) }

func (src *source) allUp() bool {
	return !slices.ContainsFunc(src.good, func(n *node) bool { return n.down > 0 })
}

// movable reports whether a source may be moved for balance.
func (src *source) movable() bool {
	return !src.moving && src.Follow.Importer == "" && src.Removed == 0 && len(src.good) >= src.want && src.allUp()
}

func (src *source) inZone(zone string) (hosts int) {
	for _, n := range src.good {
		if n.Zone == zone {
			hosts++
		}
	}
	return hosts
}
