package follow

import (
	"context"
	"slices"

	"everpage/cluster/command"
	"everpage/cmd/node/internal/succession"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file finds the server that an administrator attaches. One that the nodes would not follow by themselves is accepted
// only if it is named alone, because a list of hosts leads to whichever responds.

// Attached is the outcome of attaching a server.
type Attached struct {
	// Segment is the start of the server's current WAL segment. Only a history that ends before it can turn out to have a gap.
	Segment pg.LSN
	// Parting is where the server has left the lineage that was main. It is zero if the server is on that lineage, or unrelated.
	Parting command.Position
}

// applicant is a server that is about to be attached.
type applicant struct {
	*judgment
	where string // the server and the role, for display
	alone bool   // it was not chosen from several hosts

	tenure string // see command.Attach
}

func (p applicant) server() stream.Server { return p.candidate.Server }

func (p applicant) outcome() Attached {
	out := Attached{Segment: p.server().SegmentSize.Floor(p.server().Position)}
	if p.isRelative() && p.Parting != 0 {
		out.Parting = command.Position{Branch: p.state.Main, LSN: p.Parting}
	}
	return out
}

// isRelative reports whether the server is a primary whose timeline history can be compared with that of main.
func (p applicant) isRelative() bool {
	return continuesSystem(p.state, p.server()) && !p.state.Beginning() && !p.server().InRecovery
}

// isCopy reports whether continuing the history with the server means a fork to a restore or a clone.
func (p applicant) isCopy() bool { return p.isRelative() && p.Copy != nil }

// checkContinues refuses a relative that attaching does not accept. attached says that its host is attached already.
func (p applicant) checkContinues(attached bool) error {
	switch {
	case p.verdict == succession.Follow:
		return nil
	case p.verdict == succession.NeedsNewHistory:
		return StateErrorf("the server at %s cannot continue the history, because %s; "+
			"add --new-history to start a new one and keep the present one", p.candidate.Address, p.reason)
	case p.alone:
		return nil
	case attached:
		return StateErrorf("%v", p.judgment)
	}
	return StateErrorf("the server at %s is not followed, because %s; if it is to be the primary, attach that host alone first",
		p.candidate.Address, p.reason)
}

// examine connects to the server of a connection string. Among several hosts, it prefers one that the nodes follow.
func (a *admission) examine(ctx context.Context, conninfo string) (applicant, error) {
	hosts, err := stream.Hosts(conninfo)
	if err != nil {
		return applicant{}, err
	}
	s := a.cluster.State()
	followed := stream.ServerIdentity{SystemID: s.Follow.SystemIdentifier}
	conn, err := a.opt.Connector.ConnectOne(ctx, conninfo, stream.Replication, a.opt.Node, followed)
	if err != nil && len(hosts) > 1 && followed.SystemID != 0 {
		conn, err = a.opt.Connector.Connect(ctx, conninfo, stream.Replication, a.opt.Node)
	}
	if err != nil {
		return applicant{}, err
	}
	defer conn.Close()
	candidate, err := stream.Examine(ctx, conn)
	if err != nil {
		return applicant{}, err
	}
	j, err := a.judge(ctx, a.cluster.State(), candidate)
	if err != nil {
		return applicant{}, err
	}
	return applicant{judgment: j, where: conn.Where(), alone: len(hosts) == 1}, nil
}

// Accept is Attach for the server on one of the attached hosts. The other hosts stay attached, unless a new history
// begins.
func (a *Attacher) Accept(ctx context.Context, address string, newHistory bool) (Attached, error) {
	if err := a.syncState(ctx); err != nil {
		return Attached{}, err
	}
	attached := a.cluster.State().Follow
	if attached.Conninfo == "" {
		return Attached{}, StateErrorf(`no primary is attached; run "everpage attach CONNINFO"`)
	}
	hosts, err := stream.Hosts(attached.Conninfo)
	if err != nil {
		return Attached{}, err
	}
	i := slices.IndexFunc(hosts, func(h stream.Host) bool { return h.Address == address })
	if i < 0 {
		return Attached{}, StateErrorf(`%q is not the HOST:PORT of an attached server (%s); run "everpage attach CONNINFO"`, address, attached.Primary)
	}
	p, err := a.admission.examine(ctx, hosts[i].Conninfo)
	if err != nil {
		return Attached{}, err
	}
	if newHistory {
		return p.outcome(), a.record(ctx, p, hosts[i].Conninfo, pg.KindPrimary, true)
	}
	if p.verdict == succession.NeedsNewHistory {
		return Attached{}, StateErrorf("%v", p.judgment)
	}
	p.where = attached.Primary
	return p.outcome(), a.record(ctx, p, attached.Conninfo, pg.KindPrimary, false)
}

// syncState applies what was committed before the call, such as a take-over through another node.
func (a *Attacher) syncState(ctx context.Context) error {
	if err := a.cluster.ReadBarrier(ctx); err != nil {
		return err
	}
	return a.control.refresh(a.cluster.State())
}
