package sim

// This file follows doctor's remedy for a shard that has lost its last replica. The ledger forgives nothing that the
// cluster owed when the remedy began.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cmd/doctor"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// recoverLostShards recovers the cluster if a disk was lost and doctor asks for that. It returns nil if it did nothing.
func (w *world) recoverLostShards() error {
	if !w.diskLost || !slices.ContainsFunc(w.sources, (*source).needsRecovery) {
		return nil
	}
	began := time.Now()
	for _, s := range w.sources {
		w.await("archiving before a recovery", healLimit, func() error { return s.archiveOwed(began) })
	}
	w.recoverCluster()
	return errors.New("doctor asks for a recovery")
}

func (s *source) needsRecovery() bool {
	found, err := s.doctor()
	return err == nil && slices.ContainsFunc(found, func(f doctor.Fault) bool {
		return strings.Contains(f.Cause, "has lost its last replica") && strings.Contains(f.Cure, "--recover")
	})
}

// archiveOwed has the leader upload, and fails unless it then claims that the object store has the debts up to a time.
func (s *source) archiveOwed(until time.Time) error {
	status, err := s.w.status(s.name)
	if err != nil {
		return err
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
