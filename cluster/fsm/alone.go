package fsm

import (
	"slices"
	"strings"

	"everpage/cluster/command"
)

// Alone returns the state of a single-node cluster formed after the loss of a quorum. It has a new ID, so that lost
// nodes that return are rejected and cannot write where it writes. slot returns the name of a node's replication slot.
func (s *State) Alone(node, id string, slot func(name string) (string, error)) (*State, error) {
	next := *s
	me := s.Node(node)
	switch {
	case s.ID == "":
		return nil, refuse("this node has no cluster state; join it to a cluster")
	case me == nil:
		return nil, refuse("this node is not a member of cluster %s", s.Name)
	case id == "" || id == s.ID:
		return nil, refuse("a new cluster ID is required")
	}
	if shard := missingShard(s.Map, node); shard >= 0 && len(s.Branches) > 0 {
		return nil, refuse("node %s has no complete replica of shard %d; "+
			`choose a node that has all shards, or recover the cluster from the object store with "everpage serve --recover"`, me.Name, shard)
	}
	var lacking []string
	for _, src := range s.Sources {
		if lacks(src, node) {
			lacking = append(lacking, src.Name)
		}
	}
	if len(lacking) > 0 {
		return nil, refuse("node %s does not have all shards of these sources: %s; choose another node, "+
			`recover the cluster from the object store with "everpage serve --recover", or give the sources up with --abandon-source %s`,
			me.Name, strings.Join(lacking, ", "), strings.Join(lacking, ","))
	}
	if err := keepOnly(&next, node, slot); err != nil {
		return nil, err
	}
	for i := range next.Sources {
		_ = next.changeSource(i, func(view *State) error { // never fails
			host := Host{Node: node, Since: s.Index}
			if old := view.Source.Host(node); old != nil {
				host.Since = old.Since
			}
			view.Source.Hosts, view.Source.Lead, view.Source.HandedOver = []Host{host}, node, false
			view.Source.Term++
			return keepOnly(view, node, func(name string) (string, error) { return hostSlot(view, name), nil })
		})
	}
	next.ID, next.Former = id, append(slices.Clone(s.Former), s.ID)
	alone := *me
	alone.State = command.Active
	next.Nodes = []Node{alone}
	return &next, nil
}

// Abandon returns the state without some sources that a node cannot continue alone. Their objects stay in the object
// store.
func Abandon(s *State, node string, sources []string) (*State, error) {
	next := *s
	for _, name := range sources {
		info, ok := s.FindSource(name)
		switch {
		case !ok:
			return nil, refuse("source %q does not exist", name)
		case info.ID == "":
			return nil, refuse("the default source cannot be abandoned")
		case !lacks(s.Sources[s.sourceIndex(info.ID)], node):
			return nil, refuse(`this node has all of source %q; to delete it, run "everpage source rm %[1]s" afterwards`, name)
		}
		next.Sources = slices.DeleteFunc(slices.Clone(next.Sources), func(src *Source) bool { return src.ID == info.ID })
	}
	return &next, nil
}

// lacks reports whether history of a source would be lost if only one node remained.
func lacks(src *Source, node string) bool {
	return HasHistory(src.Branches) && !src.Purging() && missingShard(src.Map, node) >= 0
}

// missingShard is the first shard of which a node has no complete replica, or -1.
func missingShard(shards []Assignment, node string) int {
	return slices.IndexFunc(shards, func(a Assignment) bool {
		r := a.Replica(node)
		return r == nil || r.Role == joining
	})
}

// keepOnly gives a node all shards and the import of a view, and leaves the slots of the view's other nodes to be dropped.
func keepOnly(view *State, node string, slot func(name string) (string, error)) error {
	view.giveAll(node)
	for _, n := range view.Nodes {
		if n.ID == node || view.Follow.Conninfo == "" {
			continue
		}
		name, err := slot(n.Name)
		if err != nil {
			return err
		}
		leaveSlot(view, name)
	}
	if view.Follow.Importer != "" {
		view.Follow.Importer = node
		view.Follow.Epoch++
	}
	return nil
}
