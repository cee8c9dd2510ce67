package follow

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
	"everpage/cmd/node/internal/syncrep"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// maxStandbyLag is how far behind a standby may be and still be counted on.
const maxStandbyLag = 64 << 20

// errNotAsked means that it is unknown which standbys the primary needs.
var errNotAsked = errors.New("could not read synchronous_standby_names")

// checkStandbys asks the primary of a source whether its commits would go on without the nodes that leaves selects. It
// fails with ErrState if they would hang, and with errNotAsked if the primary does not answer. Every command and every
// decision that ends a node's stream calls it first.
func checkStandbys(ctx context.Context, c *cluster.Cluster, leaves func(fsm.Node) bool) error {
	s := c.State()
	if s.Follow.Conninfo == "" {
		return nil
	}
	activity, err := readActivity(ctx, s, s.Follow.Conninfo)
	if err != nil { // without an SQL connection, only live nodes and the other standbys that are named can be counted on
		if activity.SynchronousNames, err = readSynchronousNames(ctx, s); err != nil {
			return fmt.Errorf("%w: %w", errNotAsked, err)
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
		if alive, _ := c.Alive(n.ID); leaves(n) {
			leaving = append(leaving, n.Name)
		} else if alive && n.State == command.Active && isStreaming(s, activity, n) { // a drained one may be being removed
			staying = append(staying, n.Name)
		}
	}
	if syncrep.Parse(activity.SynchronousNames).Needs(leaving, staying) {
		return StateErrorf("commits on %s wait for Everpage nodes (synchronous_standby_names = '%s') and would hang",
			s.Follow.Primary, activity.SynchronousNames)
	}
	return nil
}

func nodeSlot(s *cluster.State, node string) string {
	return pg.SlotName(fsm.SlotOwner(s.Name, s.SourceName()), node)
}

func isStreaming(s *cluster.State, activity stream.Activity, n fsm.Node) bool {
	return slices.ContainsFunc(activity.Standbys, func(x stream.Standby) bool { return x.Slot == nodeSlot(s, n.Name) })
}

func identityOf(s *cluster.State) stream.ServerIdentity {
	return stream.ServerIdentity{SystemID: s.Follow.SystemIdentifier, Timeline: s.FollowedTimeline()}
}

func readActivity(ctx context.Context, s *cluster.State, conninfo string) (stream.Activity, error) {
	ctx, cancel := context.WithTimeout(ctx, slotTimeout)
	defer cancel()
	return stream.ReadActivity(ctx, conninfo, identityOf(s))
}

// readSynchronousNames prefers a replication connection, which occupies no database.
func readSynchronousNames(ctx context.Context, s *cluster.State) (string, error) {
	asking, cancel := context.WithTimeout(ctx, slotTimeout)
	defer cancel()
	names, err := stream.SynchronousNames(asking, s.Follow.Conninfo, identityOf(s))
	if errors.Is(err, stream.ErrTooMany) {
		activity, err := readActivity(ctx, s, s.Follow.Conninfo)
		return activity.SynchronousNames, err
	}
	return names, err
}

// checkStandbys is the function of that name for this follower's source. If the primary streams but refuses new
// connections, the last known setting decides.
func (f *Follower) checkStandbys(ctx context.Context, leaves func(fsm.Node) bool) error {
	err := checkStandbys(ctx, f.cluster, leaves)
	if !errors.Is(err, errNotAsked) {
		return err
	}
	s := f.cluster.State()
	last := f.Host.standbys(s)
	f.mu.Lock()
	feed, state := f.feeding, f.current
	f.mu.Unlock()
	// A node that gets its WAL from another one is in StateStreaming even while the primary is down.
	up := feed != nil && feed.receiver.Status().State == stream.Streaming || state == StateStreaming && !stream.Passing(err)
	if !up ||
		!slices.ContainsFunc(s.Nodes, func(n fsm.Node) bool { return leaves(n) && (last.Any > 0 || last.Lists(n.Name)) }) {
		return nil
	}
	return StateErrorf("commits on %s may wait for Everpage nodes: %v", s.Follow.Primary, err)
}

func allNodes(fsm.Node) bool { return true }

// CheckRemoval fails if removing a running node would make commits hang on the primary of any source. home is the
// follower of the default source.
func CheckRemoval(ctx context.Context, home *Follower, id string) error {
	leaves := func(n fsm.Node) bool { return n.ID == id }
	var g errgroup.Group
	g.Go(func() error { return home.checkStandbys(ctx, leaves) })
	for _, src := range home.cluster.State().Sources {
		g.Go(func() error {
			err := checkStandbys(ctx, home.cluster.Source(src.ID), leaves)
			if errors.Is(err, errNotAsked) && (src.Standbys.Any == 0 || src.Host(id) == nil) {
				return nil // a node that the recorded setting names is never removed
			}
			return err
		})
	}
	return g.Wait()
}

// checkAttach fails if attaching would end the streams that the present primary's commits need: for good if the nodes
// move to another server, or for the duration of a base backup.
func (f *Follower) checkAttach(ctx context.Context, step attachStep, conninfo string, server stream.Server) error {
	s := f.cluster.State()
	streamsFrom := func(conninfo string, presumed bool) bool {
		activity, err := readActivity(ctx, s, conninfo)
		if err != nil {
			return presumed
		}
		return slices.ContainsFunc(s.Nodes, func(n fsm.Node) bool { return isStreaming(s, activity, n) })
	}
	switch {
	case step == attachAgain, s.Follow.Conninfo == "":
		return nil
	case step == attachContinue && streamsFrom(conninfo, server.Timeline == s.FollowedTimeline()): // the same server
		return nil
	case !streamsFrom(s.Follow.Conninfo, f.Status().State == StateStreaming): // there is no stream to end
		return nil
	}
	if err := f.checkStandbys(ctx, allNodes); err != nil {
		return fmt.Errorf(`%w; remove the nodes from that setting first, or run "everpage detach --force"`, err)
	}
	return nil
}
