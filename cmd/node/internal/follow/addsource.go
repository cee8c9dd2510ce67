package follow

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/hostplan"
	"everpage/cluster/syncrep"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file adds sources, and keeps two sources from following the same server. A source and its primary are committed
// in one Raft command, so no lock is needed.

// AddSource creates a source that follows a primary; with dryRun it only runs the checks. It changes nothing if it
// fails. It must be called on the Attacher of the default source.
func (a *Attacher) AddSource(ctx context.Context, name, conninfo string, kind pg.ServerKind, dryRun bool) ([]Check, error) {
	if err := checkConninfo(conninfo, kind); err != nil {
		return nil, err
	}
	s := a.cluster.State()
	if _, taken := s.FindSource(name); taken {
		return nil, StateErrorf("source %q already exists", name)
	}
	if s.Node(a.cluster.ID()) == nil {
		return nil, StateErrorf("this node is no longer a member of the cluster")
	}
	server, where, unidentified := a.identify(ctx, conninfo)
	add := &command.AddSource{Name: name, ID: newSourceID(), Hosts: firstHosts(a.cluster, s, server.SynchronousNames)}
	owner := fsm.SlotOwner(s.Name, name)
	var slots []string
	for _, id := range add.Hosts {
		slot, err := stream.NodeSlot(owner, s.Node(id).Name)
		if err != nil {
			return nil, err
		}
		slots = append(slots, slot)
	}
	opt := *a.opt
	opt.Node = s.Node(add.Hosts[0]).Name
	checks, err := preflight(ctx, &opt, stream.PlanOptions{Connector: a.opt.Connector, Conninfo: conninfo, Kind: kind, Cluster: owner},
		slots[:min(len(slots), a.opt.Direct)])
	if err != nil {
		return checks, err
	}
	if err = unidentified; err == nil {
		err = server.CheckKind(kind)
	}
	if err != nil && dryRun { // the checks report the cause
		return checks, nil
	}
	if err == nil {
		empty := &cluster.State{Nodes: s.Nodes} // the new source has no history
		err = cmp.Or(checkKind(empty, server, kind, false), a.refuseShared(ctx, s, name, conninfo, where))
	}
	if err != nil || dryRun {
		return checks, err
	}
	add.Attach = new(attachCommand(conninfo, where, kind, server, add.Hosts[0], slots))
	_, err = a.cluster.Propose(ctx, add)
	return checks, err
}

// AddEmptySource is AddSource without a primary.
func (a *Attacher) AddEmptySource(ctx context.Context, name string) error {
	_, err := a.cluster.Propose(ctx, &command.AddSource{Name: name, ID: newSourceID(), Hosts: firstHosts(a.cluster, a.cluster.State(), "")})
	return err
}

func newSourceID() string {
	var b [6]byte
	rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}

// firstHosts chooses the hosts of a new source for the primary's synchronous_standby_names.
func firstHosts(c *cluster.Cluster, s *cluster.State, setting string) []string {
	standbys := syncrep.Parse(setting).Standbys()
	hosts := hostplan.First(s, standbys, func(id string) bool { alive, _ := c.Alive(id); return alive })
	if len(hosts) == 0 {
		return []string{c.ID()}
	}
	return hosts
}

// refuseShared refuses a server that another source follows.
func (a *Attacher) refuseShared(ctx context.Context, s *cluster.State, name, conninfo, where string) error {
	sourceOf := map[string]string{} // by slot
	var slots []string
	for _, other := range s.Views() {
		if other.SourceName() == name || other.Follow.Conninfo == "" {
			continue
		}
		if other.Follow.Primary == where { // during its base backup no slot is active
			return errShared(where, other.SourceName())
		}
		for _, n := range other.Nodes {
			slot, err := stream.NodeSlot(fsm.SlotOwner(s.Name, other.SourceName()), n.Name)
			if err != nil {
				return err
			}
			sourceOf[slot], slots = other.SourceName(), append(slots, slot)
		}
	}
	if len(slots) == 0 {
		return nil
	}
	found, err := querySlots(ctx, a.opt.Connector, target{Conninfo: conninfo}, slots)
	if err != nil {
		return nil // following needs no SQL connection, and the preflight has reported that there is none
	}
	for _, slot := range found {
		if slot.Active {
			return errShared(where, sourceOf[slot.Name])
		}
	}
	return nil
}

func errShared(where, source string) error {
	return StateErrorf(`%s is already attached as source %q; use --source %[2]s, or run "everpage detach --source %[2]s" first`, where, source)
}

// RefuseOtherSystem rejects a different server for a source that the user did not name explicitly. Every reader of the
// source would otherwise gain access to that server's data.
func (a *Attacher) RefuseOtherSystem(ctx context.Context, conninfo string, kind pg.ServerKind) error {
	if err := checkConninfo(conninfo, kind); err != nil {
		return err
	}
	server, where, err := a.identify(ctx, conninfo)
	if s := a.cluster.State(); err == nil && server.SystemID != s.Follow.SystemIdentifier {
		return StateErrorf("%s is not the server of source %q, the cluster's only source; "+
			"use --source with a new name to add it, or --source %[2]s to start a new history there", where, s.SourceName())
	}
	return nil // attaching reports a server that cannot be identified
}
