// Package host decides whether a node streams from a source's primary, and when it may stop. It also removes a retired
// node from the hosts of a source other than the default one. A Branch number identifies a lineage.
//
// A node keeps streaming while synchronous commits need it, and leaves only after other hosts have all WAL that it may
// have acknowledged.
//
// The package takes no locks. Run publishes its results in atomic fields.
package host

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/peer"
	"everpage/cmd/node/internal/survey"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

const (
	// A retired host tries to leave every leaveEvery, and reports the obstacle after leavePatience.
	leaveEvery    = time.Second
	leavePatience = time.Minute

	peerTimeout  = 3 * time.Second // for a request to another host
	queryTimeout = 5 * time.Second // for a query on the primary
)

// Host is one node's role as a host of one source. Set the fields up to MayLeave before use, and do not change them.
type Host struct {
	Cluster   *cluster.Cluster
	Peers     *peer.Peers
	Connector stream.Connector
	Log       *slog.Logger
	Duties    *duty.Board
	Node      string      // this node's name
	Direct    int         // number of nodes that stream from the primary
	Archives  func() bool // the source has an object store

	WALRanges func(*cluster.State) ([]WALRange, error) // returns this node's WAL of each lineage
	PrimaryUp func(connectErr error) bool              // reports whether the primary runs although a connection failed
	OnSetting func(string)                             // receives each value of synchronous_standby_names
	MayLeave  func(context.Context) error              // fails while branches or histories need this node

	// Streams counts the receivers that may acknowledge new WAL to the primary. A receiver increments it first and then
	// checks StreamsDirectly, so leave cannot miss one.
	Streams atomic.Int32
	// ChecksGap is set while a leader that is not chosen must find out whether the primary has removed needed WAL.
	ChecksGap atomic.Bool

	obstacle  atomic.Pointer[string]           // why the node has not left
	needed    atomic.Bool                      // the node is not chosen, but commits would hang without it
	seen      atomic.Pointer[command.Standbys] // synchronous_standby_names as last read by this node
	connected atomic.Pointer[[]stream.Standby] // the primary's standbys, when this node last checked its commits
	handover  handover

	// Only Run's goroutine uses the remaining fields.
	activity   stream.Activity // as of the last checkCommits
	asked      time.Time       // when synchronous_standby_names was last queried
	askedEpoch uint64          // Follow.Epoch at that time
	looked     time.Time       // when lookForBatches last queried it
	retired    time.Time       // when the host was retired; zero if it is not
	ends       []WALRange      // this node's WAL when it had stopped streaming
	endsEpoch  uint64          // MapEpoch at that time
}

// WALRange is the extent of a lineage's WAL on this node.
type WALRange struct {
	Branch     uint32
	First, End pg.LSN // First is 0 if the spool has none of it
}

// Run watches the primary's synchronous standbys until ctx ends. While the host is retired, it tries to leave instead.
func (h *Host) Run(ctx context.Context) {
	c := h.Cluster
	for {
		s, changed := c.Watch()
		wait := h.Duties.Scale(standbysEvery)
		if fsm.Retired(s, c.ID()) {
			wait = leaveEvery
			h.forgetDuties()
			h.tryToLeave(ctx, s)
		} else {
			h.retired, h.endsEpoch = time.Time{}, 0
			h.obstacle.Store(nil)
			if s.Source.ID != "" { // with an asterisk, all hosts that are not retired stream
				h.needed.Store(false)
			}
			h.watchStandbys(ctx, s)
			if due := time.Until(h.asked.Add(wait)); due > 0 { // a change of the state must not postpone the next reading
				wait = due
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-time.After(wait):
		}
	}
}

func (h *Host) tryToLeave(ctx context.Context, s *cluster.State) {
	if h.retired.IsZero() {
		h.retired, h.asked = time.Now(), time.Time{} // the lead may not have seen the latest setting yet
	}
	err := h.leave(ctx, s)
	if err != nil && time.Since(h.retired) > leavePatience {
		text := "this node cannot give up the source yet: " + err.Error()
		if h.obstacle.Swap(&text) == nil {
			h.Log.Warn(text)
		}
	}
}

// leave removes this node from the hosts, provided that no acknowledged WAL would be lost. Any event that could make it
// stream again changes MapEpoch, and the cluster then rejects the removal.
func (h *Host) leave(ctx context.Context, s *cluster.State) (err error) {
	if time.Since(h.asked) >= standbysEvery {
		if err := h.updateNeeded(ctx, s); err != nil {
			return err
		}
	}
	if fsm.IsInQuorum(s, h.Cluster.ID()) {
		return errors.New(`it is in the quorum of "everpage primary", which changes only while that runs`)
	}
	if h.needed.Load() {
		return errors.New("the primary's commits need it as a synchronous standby")
	}
	if h.Streams.Load() > 0 {
		return errors.New("it still streams from the primary")
	}
	if h.endsEpoch != s.MapEpoch { // what it receives later comes from other hosts
		if h.ends, err = h.WALRanges(s); err != nil {
			h.endsEpoch = 0
			return err
		}
		h.endsEpoch = s.MapEpoch
	}
	if err := h.checkHandedOver(ctx, s); err != nil {
		return err
	}
	if err := h.MayLeave(ctx); err != nil {
		return err
	}
	if err := h.MayStopStreaming(ctx); err != nil {
		return err
	}
	_, err = h.Cluster.Propose(ctx, &command.RemoveHost{Node: h.Cluster.ID(), Epoch: s.MapEpoch})
	return err
}

// updateNeeded decides whether a retired host has to stream. Recording the setting changes the map's epoch before it
// does.
func (h *Host) updateNeeded(ctx context.Context, s *cluster.State) error {
	if _, known := h.readStandbys(ctx, s); !known && s.Follow.Conninfo != "" {
		return nil
	}
	needed := h.MayStopStreaming(ctx) != nil
	if seen := h.seen.Load(); s.Follow.Conninfo != "" && (needed && !h.needed.Load() || !seen.Equal(s.Source.Standbys)) {
		if _, err := h.Cluster.Propose(ctx, &command.SetStandbys{Standbys: *seen}); err != nil {
			return err
		}
	}
	h.needed.Store(needed && s.Follow.Conninfo != "")
	return nil
}

// checkHandedOver fails unless enough of the remaining hosts have this node's WAL: as many as there are replicas for
// main, and one for any other lineage. One of them must also have the part that the archive may lack.
func (h *Host) checkHandedOver(ctx context.Context, s *cluster.State) error {
	progress := h.Peers.Progress(ctx, h.Cluster)
	for _, e := range h.ends {
		b := s.Branch(e.Branch)
		if b == nil {
			continue
		}
		var have []string
		for _, p := range survey.Peers(h.Cluster).With(progress, e.Branch).DurableUpTo(e.End) {
			if n := s.Node(p.ID); n != nil && n.State == command.Active {
				have = append(have, p.Address)
			}
		}
		if len(have) == 0 || (e.Branch == s.Main && len(have) < s.WantReplicas()) {
			return fmt.Errorf("too few other hosts have the WAL of lineage %d up to %s", e.Branch, e.End)
		}
		backup, _ := s.Manifest(e.Branch, placement.Metadata)
		from := max(e.First, backup.LSN)
		if !h.Archives() || e.First == 0 || from >= e.End {
			continue
		}
		if !slices.ContainsFunc(have, func(address string) bool {
			asking, cancel := context.WithTimeout(ctx, peerTimeout)
			defer cancel()
			_, done, err := h.Peers.OpenWAL(asking, address, e.Branch, b.Timeline, from, e.End)
			if err == nil {
				done()
			}
			return err == nil
		}) {
			return fmt.Errorf("neither the object store nor another host is known to have the WAL of lineage %d from %s on", e.Branch, from)
		}
	}
	return nil
}

// Warnings returns what the user should know about this host and the primary's commits.
func (h *Host) Warnings(s *cluster.State) []string {
	warnings := h.whyStaying(s)
	watching := s.Follow.Conninfo != "" && s.Follow.Kind == pg.KindPrimary && (s.Source.ID == "" || h.Cluster.IsLeader())
	if watching && h.handover.lapsed.Load() {
		warnings = append(warnings, lapsedWarning)
	}
	return warnings
}

// whyStaying explains why a node that should leave is still a host.
func (h *Host) whyStaying(s *cluster.State) []string {
	if text := h.obstacle.Load(); text != nil {
		return []string{*text}
	}
	if me := s.Node(h.Cluster.ID()); me != nil && me.State == command.Draining && h.standbys(s).Lists(h.Node) {
		return []string{fmt.Sprintf("node %s keeps receiving WAL because the primary's synchronous_standby_names names it; "+
			"remove it from that setting before you remove the node", h.Node)}
	}
	return nil
}
