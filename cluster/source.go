package cluster

import "everpage/cluster/fsm"

// Source returns the handle for one source, given by its ID. Its State is the view of that source, its commands apply
// to that source, and its leader is the source's. Start returns the Cluster of the default source, which is the only
// one to close.
func (c *Cluster) Source(id string) *Cluster { return &Cluster{member: c.member, source: id} }

// ForBranch returns a source's Cluster whose State is the fsm.NamedView of one of its branches.
func ForBranch(c *Cluster, name string) *Cluster {
	return &Cluster{member: c.member, source: c.source, branch: name}
}

// derived is a state that was computed from another one.
type derived struct{ of, state *State }

// viewOf is the view of this Cluster's source, with its secrets still sealed.
func (c *Cluster) viewOf(whole *fsm.State) *State {
	if c.source == "" && c.branch == "" {
		return whole
	}
	if v := c.view.Load(); v != nil && v.of == whole {
		return v.state
	}
	v := &derived{whole, whole.View(c.source)}
	if c.branch != "" {
		v.state = fsm.NamedView(v.state, c.branch)
	}
	c.view.Store(v)
	return v.state
}
