package sim

// This file follows doctor's remedies for a shard or a history that has lost its last replica. The ledger forgives
// nothing that the cluster owed when a remedy began, except what only the lost host of a source had.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"everpage/cmd/doctor"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// recoverLostShards takes the next step that doctor asks for after a disk was lost. It returns nil if it did nothing.
func (w *world) recoverLostShards() error {
	if !w.diskLost {
		return nil
	}
	for _, s := range w.sources {
		found, err := s.doctor()
		if err != nil {
			continue // checkHealthy reports it
		}
		for _, f := range found {
			isLost := strings.Contains(f.Cause, "has lost its last replica")
			switch {
			case isLost && strings.Contains(f.Cause+f.Cure, "--recover"):
				w.archiveAndRecover()
				return errors.New("doctor asks for a recovery")
			case isLost && strings.Contains(f.Cure, "history drop"):
				return errors.Join(errors.New("doctor asks to give up a history"), s.giveUpHistory(f))
			case w.unreplicated && strings.Contains(f.Cause, "cannot be replaced: it is the only full replica"):
				w.machinesNamed(f.Node)[0].loseDisk() // restoreMembers removes it
				return errors.New("doctor asks to remove " + f.Node)
			}
		}
	}
	return nil
}

func (w *world) archiveAndRecover() {
	began := time.Now()
	for _, s := range w.sources {
		w.await("archiving before a recovery", healLimit, func() error { return s.archiveOwed(began) })
	}
	w.recoverCluster()
}

// giveUpHistory drops the history that a fault names, after starting a new one if it is the current one.
func (s *source) giveUpHistory(f doctor.Fault) error {
	request := &pb.DropHistoryRequest{Force: true}
	_, number, _ := strings.Cut(f.Cure, "everpage history drop ")
	if _, err := fmt.Sscan(number, &request.Branch); err != nil {
		return err
	}
	drop := func() error {
		return tell(s.w, s.name, pb.AdminServiceClient.DropHistory, request)
	}
	s.lostHistory.Store(true)
	s.ledger.removeLostPins()
	if drop() == nil { // the cluster refuses that for the current history
		return nil
	}
	if err := s.startNewHistory(); err != nil {
		return err
	}
	s.w.await("dropping a lost history", healLimit, drop)
	return nil
}

// removeLostPins forgets the pins of commits that have not survived, so that no later backup is taken to have them.
func (l *ledger) removeLostPins() {
	debts := l.owed()
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.pins, func(_ string, p *pin) bool {
		return !p.stored && !slices.ContainsFunc(debts, func(d debt) bool { return d.Commit == p.commit })
	})
}

// mayHaveNewWAL is false for a host that is empty, or behind the object store for good.
func mayHaveNewWAL(n *pb.NodeStatus) bool {
	return !n.Alive || (n.ReadableLsn != 0 && !strings.Contains(n.FollowMessage, "has lost its last replica"))
}

// archiveOwed has the leader upload, and fails unless it then claims that the object store has the debts up to a time.
func (s *source) archiveOwed(until time.Time) error {
	status, err := s.w.status(s.name)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(status.Nodes, mayHaveNewWAL) {
		return nil
	}
	i := slices.IndexFunc(status.Nodes, func(n *pb.NodeStatus) bool { return n.Leader })
	if i < 0 {
		return errors.New("the cluster has no leader")
	}
	leader := status.Nodes[i]
	err = s.w.command(s.name, func(ctx context.Context, client *pageapi.Client) error {
		_, err := uploadOn(ctx, client, leader)
		return err
	})
	if err != nil {
		return err
	}
	s.ledger.backedUp()

	at := slices.IndexFunc(s.w.machines, func(m *machine) bool { return m.name == leader.Name })
	client := s.w.newClient(s.name, s.w.machines[at])
	defer client.Close()
	list, err := s.lineages(s.w.ctx, client)
	if err != nil {
		return err
	}
	for _, d := range s.ledger.owed() {
		if !d.moment && !d.Time.After(until) && !list.stored(d.Commit) {
			return fmt.Errorf("the object store lacks %s:%s", describe(d.Commit), list)
		}
	}
	return nil
}
