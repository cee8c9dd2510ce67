package sim

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/cmd/doctor"
	"everpage/cmd/doctor/examine"
	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// healLimit is the time in which a cluster must heal once the faults have ended.
const healLimit = 10 * time.Minute

// heal ends all faults, and does only what the manual asks of an operator: it starts stopped nodes, replaces lost ones,
// recovers a cluster that refuses to run on outdated disks or has lost a shard, and verifies a new backup.
// It also completes or gives back take-overs, and at last stops old primaries. It returns when the cluster is healthy.
func (w *world) heal() {
	began := time.Now()
	w.network.Heal()
	w.mendStore()
	for _, s := range w.sources {
		s.restart()
	}
	for _, m := range w.machines {
		m.freeDisk()
		m.giveRightStore()
		m.start()
	}
	w.await("healing", healLimit, func() error {
		if err := w.restoreMembers(); err != nil {
			return err
		}
		if err := w.recoverLostShards(); err != nil {
			return err
		}
		for _, s := range w.sources {
			err := s.checkHealthy()
			if w.isOutdated(err) { // a named source stops without its node
				w.recoverCluster()
			}
			if err != nil {
				return fmt.Errorf("source %s: %w", s.name, err)
			}
		}
		return nil
	})
	w.diskLost = false
	w.allSetBack.Store(false)
	for _, s := range w.sources {
		s.mayLackFork = false
		if s.managed != nil {
			s.managed.mayBeRefused = false
			clear(s.managed.undelivered)
		}
		s.stopOtherServers()
		s.startClient()
	}
	w.log.Info("SIM healed", "took", time.Since(began).Round(time.Second).Seconds())
}

// restoreMembers takes the next steps toward the cluster's size. It returns nil if all members are up.
func (w *world) restoreMembers() error {
	if len(w.machinesIn(outdated)) > 0 {
		w.recoverCluster()
	}
	status, err := w.status(pageapi.DefaultSource)
	if err != nil {
		return err
	}
	if status.Leader == "" {
		return errors.New("there is no leader")
	}
	var errs []error
	for i, m := range w.machines {
		var member *pb.NodeStatus
		if at := slices.IndexFunc(status.Nodes, func(n *pb.NodeStatus) bool { return n.Name == m.name }); at >= 0 {
			member = status.Nodes[at]
		}
		if err := m.restore(member, i < w.size); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", m.name, err))
		}
	}
	return errors.Join(errs...)
}

// restore takes the next step for one machine, and returns nil if none was needed. member is nil if it is not listed.
func (m *machine) restore(member *pb.NodeStatus, wanted bool) error {
	empty := m.current() == lost || m.current() == vacant
	switch {
	case empty && member != nil:
		return errors.Join(errors.New("removing it"), m.w.setNode(m.name, "remove", true))
	case empty && wanted:
		m.state = vacant
		m.join()
		return errors.New("joining")
	case empty:
		m.state = vacant
		return nil
	case !m.isUp() || member == nil:
		return errors.New("it is not a running member")
	case member.State != "active":
		return errors.Join(errors.New("ending its drain"), m.w.setNode(m.name, "undrain", false))
	}
	return nil
}

// checkHealthy returns nil if every host has caught up, doctor finds no fault, and all that is owed can be read.
func (s *source) checkHealthy() error {
	if err := s.settleTakeOvers(); err != nil {
		return err
	}
	if !s.idle.Load() {
		s.commit()
	}
	last := s.primary().Last()
	time.Sleep(time.Second) // for its way to the nodes
	if err := s.checkHosts(last); err != nil {
		return err
	}
	if s.ledger.needsBackup() {
		if err := s.backup(); err != nil {
			return err
		}
	}
	list, err := s.currentLineages()
	if err != nil {
		return err
	}
	if err := s.checkMain(list); err != nil {
		return err
	}
	found, err := s.doctor()
	if err != nil {
		return err
	}
	if slices.ContainsFunc(found, func(f doctor.Fault) bool { return f.Cure == "everpage verify" }) {
		return errors.Join(errors.New("doctor asks for verify"), s.backupServiceWithin(verifyTimeout, s.w.machines, s.verify))
	}
	// A gap in the history is reported for good. The ledger decides whether it was avoidable.
	found = slices.DeleteFunc(found, func(f doctor.Fault) bool { return strings.Contains(f.Fault, "has a gap") })
	if len(found) > 0 {
		return errors.Join(fmt.Errorf("doctor: %+v", found), s.forgetStoppedServers(found))
	}
	s.ledger.healed(last, list.readable)
	return s.checkOwed(last.Time)
}

func (s *source) checkHosts(last *simpg.Commit) error {
	status, err := s.w.status(s.name)
	if err != nil {
		return err
	}
	for _, n := range status.Nodes {
		if strings.Contains(n.FollowMessage, "before the oldest readable LSN") && s.ledger.mayHaveForkedBelowHorizon() {
			return errors.Join(errors.New(n.FollowMessage), s.startNewHistory())
		}
		if m := s.w.machinesNamed(n.Name)[0]; m.isDamaged && strings.Contains(n.FollowMessage, "opening the spool") {
			m.loseDisk() // its spool ends before its pages, so restoreMembers replaces it
		}
		if !n.Alive || n.FollowState != "streaming" || n.ReadableLsn < uint64(last.LSN) {
			return fmt.Errorf("%s is at %X, not at %s: %s: %s", n.Name, n.ReadableLsn, describe(last), n.FollowState, n.FollowMessage)
		}
	}
	if status.MissingReplicas > 0 || status.JoiningReplicas > 0 {
		return fmt.Errorf("%d replicas are missing, and %d are joining", status.MissingReplicas, status.JoiningReplicas)
	}
	if _, returned := last.Acknowledged(); !returned && !s.idle.Load() {
		return fmt.Errorf("%s still waits for synchronous standbys", describe(last))
	}
	return nil
}

// startNewHistory is the remedy for a failover that has lost more than the current history covers.
func (s *source) startNewHistory() error {
	return tell(s.w, s.name, pb.AdminServiceClient.Attach, &pb.AttachRequest{Conninfo: s.primary().Conninfo(), NewHistory: true})
}

// checkMain requires that main is on the primary's timeline, and has a backup.
func (s *source) checkMain(list lineages) error {
	i := slices.IndexFunc(list, func(l *pb.BranchInfo) bool { return l.Alias == "main" })
	if i < 0 || list[i].Timeline != uint32(s.primary().Timeline()) {
		return fmt.Errorf("main is not on timeline %d:%s", s.primary().Timeline(), list)
	}
	if s.w.bucket != nil && list[i].StoreNewestLsn == 0 {
		return fmt.Errorf("main has no backup:%s", list)
	}
	return nil
}

// doctor returns the faults that "everpage doctor" finds in a source.
func (s *source) doctor() (found []doctor.Fault, err error) {
	results, err := s.examine()
	for _, result := range results {
		found = append(found, result.Faults...)
	}
	return found, err
}

func (s *source) examine() (results []doctor.Result, err error) {
	err = s.w.command(s.name, func(ctx context.Context, client *pageapi.Client) error {
		report, err := examine.Source(ctx, client, clone.Home(filepath.Join(s.w.dir, "clones")))
		if err != nil {
			return err
		}
		results = doctor.Run(report)
		return nil
	})
	return results, err
}
