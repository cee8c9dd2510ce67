package host

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/syncrep"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/stream"
)

// This file polls synchronous_standby_names, reports commits that hang, and selects the nodes that stream from the
// primary. If the primary does not respond, the last known setting applies.

const (
	// standbysEvery is how often synchronous_standby_names is read while it is set, or while a node does not stream.
	standbysEvery = 5 * time.Second
	// standbysRarely is how often it is read otherwise. A syncrep.Watch relies on an answer a little longer.
	standbysRarely = 20 * time.Second

	recordingStandbys = "record synchronous standbys"
	optionalCommits   = "acknowledge commits that ask for a synchronous standby"
)

// standbys returns the last known synchronous_standby_names. The lead of a named source records it, because it decides
// where the source is hosted. For the default source each node reads it, which requires no quorum.
func (h *Host) standbys(s *cluster.State) command.Standbys {
	if seen := h.seen.Load(); seen != nil && s.Source.ID == "" && s.Follow.Conninfo != "" {
		return *seen
	}
	return s.Source.Standbys
}

// watchStandbys reads the setting when that is due. The lead also reports commits that hang, and without a lead all
// hosts do.
func (h *Host) watchStandbys(ctx context.Context, s *cluster.State) {
	c, duties := h.Cluster, h.Duties
	led, _ := c.Alive(c.Leader())
	reports := (c.IsLeader() || !led) && s.Follow.Conninfo != ""
	if !reports {
		h.forgetDuties()
		h.connected.Store(nil)
	}
	// A synchronous standby reads the setting itself, since a take-over may have to do without the lead.
	synchronous := s.Source.Standbys.Any > 0 || s.Source.Standbys.Lists(h.Node)
	if !reports && !synchronous && s.Source.ID != "" {
		h.lookForBatches(ctx, s)
		return
	}
	if !h.standbysDue(s, reports) {
		return
	}
	isNew := h.askedEpoch != s.Follow.Epoch
	h.asked, h.askedEpoch = time.Now(), s.Follow.Epoch
	setting, known := h.readStandbys(ctx, s)
	if reports {
		var certain, possible error
		err := h.checkCommits(ctx, s, setting)
		switch {
		case isNew && s.TakeOvers.Pending.ID == "" && len(s.TakeOvers.Followed) > 0: // the nodes are still connecting to a successor
		case h.activity.CommitsWait:
			certain = err
		default:
			possible = err
		}
		duties.Report(duty.Commits, "", certain)
		duties.Report(duty.Housekeeping, optionalCommits, possible)
	}
	if known {
		h.watchHandover(s, reports)
	}
	if known && s.Source.ID == "" { // stand in for a chosen node that does not stream
		h.needed.Store(h.standbys(s).Any > 0 && !h.Chosen(s, c.ID()) && h.MayStopStreaming(ctx) != nil)
	}
	var err error
	if known && s.Source.ID != "" && c.IsLeader() && !h.seen.Load().Equal(s.Source.Standbys) {
		_, err = c.Propose(ctx, &command.SetStandbys{Standbys: *h.seen.Load()})
	}
	duties.Report(duty.Maintain, recordingStandbys, err)
}

// lookForBatches reads the setting on a host that needs it only to decide about batches. It leaves h.asked alone, so the
// host reads it again at once when it becomes the lead or a synchronous standby.
func (h *Host) lookForBatches(ctx context.Context, s *cluster.State) {
	if h.Streams.Load() == 0 || time.Since(h.looked) < h.Duties.Scale(standbysRarely) {
		return
	}
	h.looked = time.Now()
	h.readStandbys(ctx, s)
}

func (h *Host) forgetDuties() {
	h.Duties.Forget(duty.Commits, "")
	h.Duties.Forget(duty.Housekeeping, optionalCommits)
	h.Duties.Forget(duty.Maintain, recordingStandbys)
}

func (h *Host) standbysDue(s *cluster.State, reports bool) bool {
	every := standbysRarely
	if reports && h.activity.SynchronousNames != "" || slices.ContainsFunc(s.Whole().Nodes, func(n fsm.Node) bool {
		return s.Node(n.ID) == nil || s.Node(n.ID).State != command.Active || !h.Chosen(s, n.ID)
	}) {
		every = standbysEvery
	}
	return h.askedEpoch != s.Follow.Epoch || time.Since(h.asked) >= h.Duties.Scale(every)
}

// readStandbys updates h.seen. If the primary does not answer, the last answer stands.
func (h *Host) readStandbys(ctx context.Context, s *cluster.State) (setting string, ok bool) {
	if s.Follow.Conninfo == "" {
		return "", false
	}
	setting, err := h.readSynchronousNames(ctx, s)
	if err != nil {
		h.Log.Debug("could not read synchronous_standby_names", "error", err)
		return "", false
	}
	h.seen.Store(new(syncrep.Parse(setting).Standbys()))
	h.OnSetting(setting)
	return setting, true
}

// LastStandbys returns the names of the primary's standbys when this node last checked its commits, as the lead does.
func (h *Host) LastStandbys() []string {
	if connected := h.connected.Load(); connected != nil {
		return syncrep.Names(*connected)
	}
	return nil
}

// checkCommits returns why synchronous commits hang on the primary, as far as that can be seen.
func (h *Host) checkCommits(ctx context.Context, s *cluster.State, setting string) error {
	before := h.activity
	h.activity = stream.Activity{}
	if setting == "" {
		return nil
	}
	now, err := h.readActivity(ctx, s, s.Follow.Conninfo)
	switch {
	case errors.Is(err, stream.ErrTooMany):
		return fmt.Errorf("synchronous_standby_names is '%s', and waiting commits may have used up all connections: %w", setting, err)
	case err != nil, now.Flushed == 0: // there is no SQL connection, or the server is now a standby
		return nil
	}
	h.activity = now
	h.connected.Store(&now.Standbys)
	return syncrep.Blocked(before, now)
}

// MayStopStreaming fails if commits need this node although the cluster has not chosen it to stream. Other such nodes
// are not counted on, because they may be stopping at the same time.
func (h *Host) MayStopStreaming(ctx context.Context) error {
	s := h.Cluster.State()
	if s.Node(h.Cluster.ID()) == nil { // its removal was checked, or forced
		return nil
	}
	// A newly read setting can make this node a chosen one during the check, but the caller would still stop.
	return h.CheckStandbys(ctx, func(n fsm.Node) bool { return n.ID == h.Cluster.ID() || !h.Chosen(s, n.ID) })
}

// Chosen reports whether a node is selected to stream from the primary. The nodes that commits may wait for are
// selected, as is the importer, and then the first live nodes by name up to a total of Direct.
func (h *Host) Chosen(s *cluster.State, id string) bool {
	return h.ChosenAmong(s, id, func(id string) bool {
		alive, _ := h.Cluster.Alive(id)
		return alive
	})
}

// ChosenAmong is like Chosen, with the caller's view of which nodes are alive.
func (h *Host) ChosenAmong(s *cluster.State, id string, alive func(id string) bool) bool {
	standbys := h.standbys(s)
	switch n := s.Node(id); {
	case n != nil && s.Follow.Sender != "": // until a recovered cluster has a quorum, all hosts get the WAL
		return len(s.Primary.Quorum) == 0 || s.Primary.Quorum.Has(id)
	case n == nil, fsm.Retired(s, id):
		return false
	case standbys.Any > 0 && s.Source.ID != "", standbys.Lists(n.Name), s.Follow.Importer == id:
		return true
	}
	ahead, passed := 0, false
	for _, x := range s.Nodes {
		passed = passed || x.ID == id
		if alive(x.ID) && (standbys.Lists(x.Name) || (!passed && x.State == command.Active)) {
			ahead++
		}
	}
	return ahead < max(h.Direct, standbys.Any)
}

// StreamsDirectly reports whether this node should stream from the primary: it is chosen, commits need it, or it
// checks a gap.
func (h *Host) StreamsDirectly() bool {
	s, id := h.Cluster.State(), h.Cluster.ID()
	if s.Follow.Sender != "" {
		return h.Chosen(s, id)
	}
	return h.Chosen(s, id) || h.needed.Load() || (h.ChecksGap.Load() && !fsm.Retired(s, id))
}
