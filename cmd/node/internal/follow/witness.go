package follow

import (
	"context"
	"errors"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cluster/syncrep"
	"everpage/cmd/node/internal/succession"
	"everpage/wal/retry"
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
		err = f.vote(ctx, takeOver, &r)
	}
	if err != nil {
		return r, err
	}
	r.FirstContact, r.Setting = f.contact.recall(f.cluster.State())
	return r, nil
}

// refillWait is how long a fenced node that has lost WAL waits to get it from the others.
const refillWait = time.Second

// vote fills in the end of main's WAL, once a take-over has fenced the node. Unless the node abstains, that covers all that it
// has acknowledged.
func (f *Follower) vote(ctx context.Context, takeOver string, r *succession.Report) error {
	w, err := f.awaitFence(ctx, takeOver)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, refillWait)
	defer cancel()
	for w.checkComplete() != nil && !r.Abstains {
		r.Abstains = retry.Sleep(ctx, exchangeSoon) != nil
	}
	r.End = w.end()
	return nil
}

// inquire fills in what the node and the attached hosts show now.
func (f *Follower) inquire(ctx context.Context, r *succession.Report) error {
	s := f.cluster.State()
	if s.Follow.Sender != "" {
		return f.inquireOfSender(ctx, s, r)
	}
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

func (f *Follower) inquireOfSender(ctx context.Context, s *cluster.State, r *succession.Report) error {
	w, err := f.awaitFeed(ctx, func(st target) bool { return st.Branch == s.Main })
	if err != nil {
		return err
	}
	r.Abstains = w.checkComplete() != nil
	r.End = w.end()
	r.PrimaryAnswers = w.isStreaming()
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
