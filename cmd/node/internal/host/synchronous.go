package host

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/syncrep"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file checks whether commits would hang without some nodes. Every command or change of role that ends a node's stream
// runs this check first, unless it is forced.

// maxStandbyLag is the lag in bytes beyond which a standby is not relied on.
const maxStandbyLag = 64 << 20

// HangError refuses an operation that would, or might, make commits hang on the primary.
type HangError struct{ error }

func hangErrorf(format string, args ...any) error { return HangError{fmt.Errorf(format, args...)} }

// errSettingUnknown means that it is unknown which standbys the primary needs.
var errSettingUnknown = errors.New("could not read synchronous_standby_names")

// checkStandbys asks the primary whether its commits would continue without the nodes that leaves selects. It returns a
// HangError if not, and errSettingUnknown if the primary does not respond.
func (h *Host) checkStandbys(ctx context.Context, c *cluster.Cluster, leaves func(fsm.Node) bool) error {
	s := c.State()
	if s.Follow.Sender != "" {
		return checkQuorum(c, leaves)
	}
	if s.Follow.Conninfo == "" {
		return nil
	}
	activity, err := h.readActivity(ctx, s, s.Follow.Conninfo)
	if err != nil {
		// Without an SQL connection, only live nodes and the other standbys that are named can be counted on.
		if activity.SynchronousNames, err = h.readSynchronousNames(ctx, s); err != nil {
			return fmt.Errorf("%w: %w", errSettingUnknown, err)
		}
		activity.Standbys = nil
		for _, name := range syncrep.Parse(activity.SynchronousNames).Standbys().Names {
			if !slices.ContainsFunc(s.Whole().Nodes, func(n fsm.Node) bool { return strings.EqualFold(n.Name, name) }) {
				activity.Standbys = append(activity.Standbys, stream.Standby{Name: name})
			}
		}
		for _, n := range s.Nodes {
			activity.Standbys = append(activity.Standbys, stream.Standby{Name: n.Name, Slot: nodeSlot(s, n.Name)})
		}
	}
	activity.Standbys = slices.DeleteFunc(activity.Standbys, func(x stream.Standby) bool {
		return x.Flushed != 0 && x.Flushed+maxStandbyLag < activity.Flushed
	})
	var leaving, staying []string
	for _, x := range activity.Standbys {
		// A removed node may still be streaming, but is about to be stopped.
		if s.Whole().NodeNamed(x.Name) == nil && x.Slot != nodeSlot(s, x.Name) {
			staying = append(staying, x.Name)
		}
	}
	for _, n := range s.Whole().Nodes {
		alive, _ := c.Alive(n.ID)
		if leaves(n) {
			leaving = append(leaving, n.Name)
			// A draining node may be removed at any time.
		} else if alive && n.State == command.Active && isStreaming(s, activity, n) {
			staying = append(staying, n.Name)
		}
	}
	if syncrep.Parse(activity.SynchronousNames).Needs(leaving, staying) {
		return hangErrorf("commits on %s wait for Everpage nodes (synchronous_standby_names = '%s') and would hang",
			s.Follow.Primary, activity.SynchronousNames)
	}
	return nil
}

// checkQuorum is checkStandbys for a primary whose mount sends the WAL. A node that is down makes no difference.
func checkQuorum(c *cluster.Cluster, leaves func(fsm.Node) bool) error {
	s := c.State()
	var leaving, staying int
	for _, n := range s.Nodes {
		switch alive, _ := c.Alive(n.ID); {
		case !alive || !s.Primary.Quorum.Has(n.ID):
		case leaves(n):
			leaving++
		default:
			staying++
		}
	}
	if leaving > 0 && staying < s.Primary.Quorum.Majority() {
		return hangErrorf(`commits of "everpage primary" on %s wait for %s, and would hang`, s.Follow.Primary, s.Primary.Quorum)
	}
	return nil
}

func nodeSlot(s *cluster.State, node string) string {
	return pg.SlotName(fsm.SlotOwner(s.Name, s.SourceName()), node)
}

func isStreaming(s *cluster.State, activity stream.Activity, n fsm.Node) bool {
	return slices.ContainsFunc(activity.Standbys, func(x stream.Standby) bool { return x.Slot == nodeSlot(s, n.Name) })
}

// StreamsFrom reports whether any host streams from a server. It returns presumed if the server cannot be queried.
func (h *Host) StreamsFrom(ctx context.Context, s *cluster.State, conninfo string, presumed bool) bool {
	activity, err := h.readActivity(ctx, s, conninfo)
	if err != nil {
		return presumed
	}
	return slices.ContainsFunc(s.Nodes, func(n fsm.Node) bool { return isStreaming(s, activity, n) })
}

func identityOf(s *cluster.State) stream.ServerIdentity {
	return stream.ServerIdentity{SystemID: s.Follow.SystemIdentifier, Timeline: s.FollowedTimeline(), Kind: s.Follow.Kind}
}

func (h *Host) readActivity(ctx context.Context, s *cluster.State, conninfo string) (stream.Activity, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	return h.Connector.ReadActivity(ctx, conninfo, identityOf(s))
}

// readSynchronousNames prefers a replication connection, which occupies no database.
func (h *Host) readSynchronousNames(ctx context.Context, s *cluster.State) (string, error) {
	asking, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	names, err := h.Connector.SynchronousNames(asking, s.Follow.Conninfo, identityOf(s))
	if errors.Is(err, stream.ErrTooMany) {
		activity, err := h.readActivity(ctx, s, s.Follow.Conninfo)
		return activity.SynchronousNames, err
	}
	return names, err
}

// CheckStandbys returns a HangError if commits need the nodes that leaves selects. If the primary streams but refuses
// new connections, the last known setting decides.
func (h *Host) CheckStandbys(ctx context.Context, leaves func(fsm.Node) bool) error {
	err := h.checkStandbys(ctx, h.Cluster, leaves)
	if !errors.Is(err, errSettingUnknown) {
		return err
	}
	s := h.Cluster.State()
	last := h.standbys(s)
	if !h.PrimaryUp(err) ||
		!slices.ContainsFunc(s.Nodes, func(n fsm.Node) bool { return leaves(n) && (last.Any > 0 || last.Lists(n.Name)) }) {
		return nil
	}
	return hangErrorf("commits on %s may wait for Everpage nodes: %v", s.Follow.Primary, err)
}

// CheckRemoval fails if removing a running node would make commits hang on the primary of any source. It must be called
// on the Host of the default source.
func (h *Host) CheckRemoval(ctx context.Context, id string) error {
	leaves := func(n fsm.Node) bool { return n.ID == id }
	var g errgroup.Group
	g.Go(func() error { return h.CheckStandbys(ctx, leaves) })
	for _, src := range h.Cluster.State().Sources {
		g.Go(func() error {
			err := h.checkStandbys(ctx, h.Cluster.Source(src.ID), leaves)
			if errors.Is(err, errSettingUnknown) && (src.Standbys.Any == 0 || src.Host(id) == nil) {
				return nil // a node that the recorded setting names is never removed
			}
			return err
		})
	}
	return g.Wait()
}
