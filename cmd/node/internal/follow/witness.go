package follow

import (
	"context"
	"errors"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/succession"
	"everpage/cmd/node/internal/syncrep"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file gathers a node's evidence for succession.Assess. Each node asks the primary itself, since only some may
// reach it.

// Witness returns this node's evidence for a take-over. Before the fence, takeOver is empty, and the node asks the
// primary. Otherwise it first waits until that take-over has fenced it.
func (f *Follower) Witness(ctx context.Context, takeOver string) (succession.Report, error) {
	r := succession.Report{Node: f.opt.Node, Standbys: f.Host.LastStandbys()}
	r.Standbys = syncrep.Merge(r.Standbys, f.contact.recallStandbys(f.cluster.State()))
	var err error
	if takeOver == "" {
		err = f.inquire(ctx, &r)
	} else {
		r.End, err = f.awaitFence(ctx, takeOver)
	}
	if err != nil {
		return r, err
	}
	r.FirstContact, r.Setting = f.contact.recall(f.cluster.State())
	return r, nil
}

// inquire fills in what the node and the attached hosts show now.
func (f *Follower) inquire(ctx context.Context, r *succession.Report) error {
	s := f.cluster.State()
	if s.Follow.Conninfo == "" {
		return nil
	}
	hosts, err := stream.Hosts(s.Follow.Conninfo)
	if err != nil {
		return err
	}
	began := time.Now()
	findings := make([]succession.Report, len(hosts))
	var probing sync.WaitGroup
	for i, host := range hosts {
		probing.Go(func() { findings[i] = f.inquireAt(ctx, s, host) })
	}
	probing.Wait()
	for _, found := range findings {
		r.AddFindings(found)
	}
	if s.Phase() != fsm.Following {
		return nil
	}
	w, err := f.awaitFeed(ctx, func(st target) bool { return st.Branch == s.Main })
	if err != nil {
		return err
	}
	r.End = w.end()
	r.InGap, _ = f.Gap()
	if w.receiver.Status().Received.After(began) { // it may be too busy for a new connection
		r.PrimaryAnswers = true
	}
	return nil
}

// inquireAt returns what one host shows.
func (f *Follower) inquireAt(ctx context.Context, s *cluster.State, host stream.Host) (found succession.Report) {
	c, err := f.admission.probe(ctx, host)
	if err != nil {
		found.PrimaryAnswers = (stream.Answered(err) || errors.Is(err, errUnexamined)) && f.isLastAddress(s, host.Address)
		return found
	}
	main, err := mainHistory(s)
	if err != nil || c.Server.InRecovery || !continuesSystem(s, c.Server) {
		return found
	}
	descent := succession.Trace(main, *c.History)
	if descent.Copy != nil || !descent.Continues {
		return found
	}
	found.PrimaryAnswers = true
	if !descent.IsMain() {
		found.Promoted = host.Address
		return found
	}
	f.contact.reached(s.SystemOf(0).Place, c.Server)
	found.Asynchronous = c.LocalCommits

	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	activity, err := f.opt.Connector.ReadActivity(ctx, host.Conninfo, stream.ServerIdentity{})
	if err != nil { // the SQL connection is optional
		return found
	}
	found.Standbys = syncrep.Names(activity.Standbys)
	return found
}

// ProbeSetting returns the synchronous_standby_names of main's primary, and the end of its flushed WAL.
func (f *Follower) ProbeSetting(ctx context.Context) (setting string, position pg.LSN, _ error) {
	s := f.cluster.State()
	hosts, err := stream.Hosts(s.Follow.Conninfo)
	if err != nil {
		return "", 0, err
	}
	for _, host := range hosts {
		c, err := f.admission.probe(ctx, host)
		if err == nil && !c.Server.InRecovery && continuesSystem(s, c.Server) && c.Server.Timeline == s.FollowedTimeline() {
			return c.Server.SynchronousNames, c.Server.Position, nil
		}
	}
	return "", 0, errors.New("the primary does not answer")
}
