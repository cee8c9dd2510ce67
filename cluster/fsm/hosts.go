package fsm

import (
	"slices"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// A source other than the default one always has a host, and its lead is one of its hosts. Its replicas and its importer
// are on hosts only. The functions of this file that take a view change it.

// HasHistory reports whether a base backup among the lineages is complete. Until then a source has nothing to lose.
func HasHistory(branches []Branch) bool {
	return slices.ContainsFunc(branches, func(b Branch) bool { return b.Imported })
}

// Serves reports whether a node has a complete replica of any shard.
func Serves(shards []Assignment, node string) bool {
	return slices.ContainsFunc(shards, func(a Assignment) bool {
		r := a.Replica(node)
		return r != nil && r.Role.Complete()
	})
}

// Retired reports whether a node is a leaving host that the source no longer needs, except for its WAL. Such a host
// does not stream from the primary.
func Retired(view *State, node string) bool {
	h := view.Source.Host(node)
	return h != nil && h.Leaving && view.Source.Lead != node && view.Follow.Importer != node && !view.Source.Standbys.Lists(view.Node(node).Name) &&
		len(view.Owned(node)) == 0 && len(view.OwnedChunks(node)) == 0
}

func applyToHosts(view *State, c command.Command) error {
	if view.Source.ID == "" {
		return never("%s does not apply to the default source, which lives on all nodes", command.Name(c))
	}
	view.Source.Hosts = slices.Clone(view.Source.Hosts)
	switch c := c.(type) {
	case *command.SetHost:
		return setHost(view, c)
	case *command.RemoveHost:
		return removeHost(view, c)
	case *command.SetLead:
		return setLead(view, c)
	case *command.SetStandbys:
		if view.Follow.Conninfo == "" {
			return refuse("no primary is attached")
		}
		view.Source.Standbys = c.Standbys
		view.MapEpoch++ // a retired host may have streamed again, which voids its RemoveHost
	case *command.SetSize:
		view.Source.Bytes = c.Bytes
	}
	return nil
}

func setHost(view *State, c *command.SetHost) error {
	info := &view.Source
	if view.Whole().Node(c.Node) == nil {
		return refuse("node %s is not a member", c.Node)
	}
	if info.Host(c.Node) == nil {
		info.Hosts = append(info.Hosts, Host{Node: c.Node, Since: view.Index})
	}
	info.Host(c.Node).Leaving = c.Leaving
	if c.Replaces != "" {
		old := info.Host(c.Replaces)
		if old == nil {
			return refuse("node %s does not host source %q", c.Replaces, info.Name)
		}
		old.Leaving = true
	}
	if !slices.ContainsFunc(info.Hosts, func(h Host) bool { return !h.Leaving }) {
		return refuse("source %q would have no host that stays", info.Name)
	}
	view.MapEpoch++
	return nil
}

func removeHost(view *State, c *command.RemoveHost) error {
	switch {
	case view.Source.Host(c.Node) == nil:
		return nil // proposed twice
	case c.Epoch != view.MapEpoch:
		return refuse("the map of source %q has epoch %d, but the command is for epoch %d", view.Source.Name, view.MapEpoch, c.Epoch)
	case !Retired(view, c.Node):
		return refuse("source %q still needs node %s", view.Source.Name, view.Node(c.Node).Name)
	}
	view.Source.Hosts = slices.DeleteFunc(view.Source.Hosts, func(h Host) bool { return h.Node == c.Node })
	leaveSlot(view, hostSlot(view, view.Node(c.Node).Name))
	view.MapEpoch++
	return nil
}

func setLead(view *State, c *command.SetLead) error {
	info := &view.Source
	switch {
	case info.Lead == c.Node:
		return nil // proposed twice
	case info.Term != c.Term:
		return refuse("the lead of source %q was changed concurrently", info.Name)
	case info.Host(c.Node) == nil:
		return refuse("node %s does not host source %q", c.Node, info.Name)
	}
	info.Lead, info.Term, info.HandedOver = c.Node, info.Term+1, c.Handover
	view.MapEpoch++ // a retired host streams again while it leads
	return nil
}

func hostSlot(view *State, node string) string {
	return pg.SlotName(SlotOwner(view.Name, view.SourceName()), node)
}

// leaveSlot records that a slot on the attached primary has to be dropped.
func leaveSlot(view *State, slot string) {
	if slot != "" && view.Follow.keepsSlots() {
		view.Left = slices.DeleteFunc(slices.Clone(view.Left), func(l LeftSlot) bool { return l.Slot == slot })
		view.Left = append(view.Left, LeftSlot{Slot: slot, Conninfo: view.Follow.Conninfo, Primary: view.Follow.Primary})
	}
}

// removeFromSources takes a node that is no longer a member away from the sources that it hosted.
func removeFromSources(whole *State, gone Node, force bool) error {
	for i, src := range whole.Sources {
		if src.Host(gone.ID) == nil {
			continue
		}
		if shard, only := onlyReplica(src.Map, gone.ID); only && !force && HasHistory(src.Branches) && !src.Purging() {
			return refuse("node %s has the only full replica of shard %d of source %q; "+
				`run "everpage node drain %[1]s" first, or restart a node that has another replica; %[4]s`,
				gone.Name, shard, src.Name, lostNodeAdvice)
		}
		_ = whole.changeSource(i, func(view *State) error { // never fails
			info := &view.Source
			info.Hosts = slices.DeleteFunc(slices.Clone(info.Hosts), func(h Host) bool { return h.Node == gone.ID })
			if len(info.Hosts) == 0 { // some node has to answer for the source, if only to remove it
				heir := whole.Nodes[max(0, slices.IndexFunc(whole.Nodes, func(n Node) bool { return n.State == command.Active }))]
				info.Hosts, view.Nodes = []Host{{Node: heir.ID, Since: view.Index}}, []Node{heir}
			}
			withdrawNode(view, gone.ID, !HasHistory(view.Branches))
			leaveSlot(view, hostSlot(view, gone.Name))
			if info.Lead == gone.ID {
				next := max(0, slices.IndexFunc(info.Hosts, func(h Host) bool { return Serves(view.Map, h.Node) }))
				info.Lead, info.Term, info.HandedOver = info.Hosts[next].Node, info.Term+1, false
			}
			return nil
		})
	}
	return nil
}

// onlyReplica finds a shard whose only complete replica is on a node.
func onlyReplica(shards []Assignment, node string) (shard int, found bool) {
	shard = slices.IndexFunc(shards, func(a Assignment) bool { return slices.Equal(a.Serving(), []string{node}) })
	return shard, shard >= 0
}

// withdrawNode takes the replicas and the import away from a node that is no longer among the view's nodes. empty says
// that the source has nothing stored.
func withdrawNode(view *State, node string, empty bool) {
	if empty {
		view.Chunks = nil
	}
	view.Map, view.Chunks = slices.Clone(view.Map), slices.Clone(view.Chunks)
	for i := range view.Map {
		withdraw(&view.Map[i], node)
	}
	for i := range view.Chunks {
		withdraw(&view.Chunks[i].Assignment, node)
	}
	for _, o := range view.Chunks {
		if len(o.Serving()) == 0 { // its shard's replicas have it
			view.unsplit(o.Chunk)
		}
	}
	if view.Follow.Importer == node {
		view.Follow.Importer = ""
		view.Follow.Epoch++
	}
	for i, a := range view.Map {
		if empty && len(a.Replicas) == 0 { // nothing is lost: all shards are as good anywhere
			view.Map[i] = Assignment{Epoch: a.Epoch + 1, Replicas: []Replica{{Node: view.Nodes[0].ID, Role: full, Since: a.Epoch + 1}}}
		}
	}
	view.MapEpoch++
}
