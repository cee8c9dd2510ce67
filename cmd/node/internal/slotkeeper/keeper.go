// Package slotkeeper creates the replication slots of a source, records which servers have them, and drops those that
// are no longer needed.
package slotkeeper

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

const (
	// createTimeout bounds the creation of slots, which may first have to pass over hosts that are down.
	createTimeout = time.Minute
	// serverTimeout bounds a visit to one server.
	serverTimeout = 10 * time.Second
	// recordTimeout bounds the wait for a quorum before a slot is created. Commits may be waiting for that slot.
	recordTimeout = 2 * time.Second
	// otherGrace is how long slots stay on a server that is not the primary. Attaching creates them before it is.
	otherGrace = 30 * time.Second
	retryEvery = 5 * time.Second
)

var errNotPromoted = errors.New("the standby's address now leads to a primary that has none of the cluster's slots; " +
	"attach a standby, or attach this server without --from-standby")

// Keeper keeps the slots of one source on one node.
type Keeper struct {
	Cluster   *cluster.Cluster
	Connector stream.Connector
	Archives  func() bool   // the cluster has an object store, and therefore needs the hold slot
	Grace     time.Duration // for the slots of a cluster that this one was recovered from
	Duties    *duty.Board
	Log       *slog.Logger

	mu struct {
		sync.Mutex
		// unsaved is what the cluster could not record yet, for lack of a quorum.
		unsaved fsm.SlotRecords
		refused []string
	}
}

// Ensure creates a node's slot and the hold slot if they are missing. It records them first. A replay gets neither a
// record nor a hold slot: its WAL stays in the user's archive, and it may refuse the SQL that advances the slot.
func (k *Keeper) Ensure(ctx context.Context, conninfo string, id stream.ServerIdentity, slot string) error {
	ctx, cancel := context.WithTimeout(ctx, createTimeout)
	defer cancel()
	c, server, err := k.connect(ctx, conninfo, id)
	if err != nil {
		return err
	}
	defer c.Close()
	s := k.Cluster.State()
	if id.Kind != pg.KindPrimary && !server.InRecovery { // a standby keeps its slots when it is promoted
		if promoted, err := stream.HasSlot(ctx, c, conninfo, k.needed(s)); !promoted {
			return cmp.Or(err, errNotPromoted)
		}
	}
	r := recordOf(s, conninfo, c, server)
	r.Slots = []string{slot}
	if hold := holdSlot(s, r.Source); k.Archives() && slot != hold && id.Kind != pg.KindReplay {
		r.Slots = append(r.Slots, hold)
	}
	if id.Kind != pg.KindReplay {
		if len(k.records().Find(r.SlotServer).Slots) == 0 {
			r.Backend = k.backendOf(ctx, r)
		}
		k.record(ctx, r)
	}
	for _, slot := range r.Slots {
		_, err := stream.EnsureSlot(ctx, c, slot)
		k.mu.Lock()
		k.mu.refused = without(k.mu.refused, []string{slot})
		if err != nil && !stream.Passing(err) {
			k.mu.refused = append(k.mu.refused, slot)
		}
		k.mu.Unlock()
		if err != nil {
			return err
		}
	}
	return nil
}

// Refused reports whether the server refused the last attempt to create a slot.
func (k *Keeper) Refused(slot string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Contains(k.mu.refused, slot)
}

func (k *Keeper) connect(ctx context.Context, conninfo string, id stream.ServerIdentity) (*stream.Conn, stream.Server, error) {
	c, err := k.Connector.ConnectOne(ctx, conninfo, stream.Replication, "everpage slots", id)
	if err != nil {
		return nil, stream.Server{}, err
	}
	server, err := stream.IdentifySystem(ctx, c)
	if err != nil {
		c.Close()
		return nil, server, err
	}
	return c, server, nil
}

func recordOf(s *fsm.State, conninfo string, c *stream.Conn, server stream.Server) command.ServerSlots {
	return command.ServerSlots{Conninfo: conninfo, SlotServer: command.SlotServer{
		Source: s.SourceName(), Address: c.Address(), SystemIdentifier: server.SystemID, Timeline: server.Timeline,
	}}
}

// backendOf asks a server for its own address. It returns "" if there is no SQL connection.
func (k *Keeper) backendOf(ctx context.Context, r command.ServerSlots) string {
	conninfo, _, err := stream.AtAddress(r.Conninfo, r.Address)
	if err != nil {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	activity, _ := k.Connector.ReadActivity(ctx, conninfo, stream.ServerIdentity{})
	return activity.Backend
}

func (k *Keeper) record(ctx context.Context, r command.ServerSlots) {
	old := k.Cluster.SlotRecords().Find(r.SlotServer)
	if len(without(r.Slots, old.Slots)) == 0 && r.Conninfo == old.Conninfo && (r.Backend == "" || r.Backend == old.Backend) {
		return
	}
	k.mu.Lock()
	k.mu.unsaved = k.mu.unsaved.With(r)
	k.mu.Unlock()
	k.save(ctx)
}

func (k *Keeper) unsaved() fsm.SlotRecords {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.mu.unsaved
}

func (k *Keeper) removeUnsaved(server command.SlotServer, slots []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.unsaved = k.mu.unsaved.Without(server, slots)
}

// save moves the unsaved records into the cluster's state, as far as that is possible now.
func (k *Keeper) save(ctx context.Context) {
	for _, r := range k.unsaved() {
		ctx, cancel := context.WithTimeout(ctx, recordTimeout)
		if _, err := k.Cluster.Propose(ctx, &command.RecordSlots{ServerSlots: r}); err == nil {
			k.removeUnsaved(r.SlotServer, r.Slots)
		}
		cancel()
	}
}

func (k *Keeper) records() fsm.SlotRecords {
	unsaved := k.unsaved() // first, because save moves records from here to the cluster
	list := k.Cluster.SlotRecords()
	for _, r := range unsaved {
		list = list.With(r)
	}
	return list
}

// adopt records the source's slots on the attached primary. This covers slots from before an upgrade or a recovery, and
// those that a promoted standby already had.
func (k *Keeper) adopt(ctx context.Context, s *fsm.State) error {
	if s.Follow.Kind == pg.KindReplay {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, createTimeout)
	defer cancel()
	c, server, err := k.connect(ctx, s.Follow.Conninfo, identity(s))
	if err != nil {
		return err
	}
	c.Close()
	r := recordOf(s, s.Follow.Conninfo, c, server)
	if server.CheckKind(s.Follow.Kind) != nil || !isPrimary(s, r) {
		return stream.ErrTimeline
	}
	r.Backend, r.Slots = k.backendOf(ctx, r), k.made(s)
	k.record(ctx, r)
	return nil
}

// Unrecorded lists the slots on the attached primary of which the cluster's state has no record.
func (k *Keeper) Unrecorded(s *fsm.State) []string {
	slots := k.made(s)
	for _, r := range k.Cluster.SlotRecords() {
		if isPrimary(s, r) {
			slots = without(slots, r.Slots)
		}
	}
	return slots
}

// needed lists the slots that the source may be using on its primary.
func (k *Keeper) needed(s *fsm.State) (slots []string) {
	for _, n := range s.Nodes {
		slots = append(slots, pg.SlotName(fsm.SlotOwner(s.Name, s.SourceName()), n.Name))
	}
	if k.Archives() {
		slots = append(slots, holdSlot(s, s.SourceName()))
	}
	return slots
}

// made adds to needed the hold slot of a source that once had an object store.
func (k *Keeper) made(s *fsm.State) []string {
	if !k.Archives() && len(s.Manifests) > 0 {
		return append(k.needed(s), holdSlot(s, s.SourceName()))
	}
	return k.needed(s)
}

// Known lists the slots that the source may have on any server.
func (k *Keeper) Known(s *fsm.State) []string {
	slots := k.made(s)
	for _, r := range k.records() {
		if r.Source == s.SourceName() {
			slots = append(slots, r.Slots...)
		}
	}
	for _, l := range s.Left {
		slots = append(slots, l.Slot)
	}
	slices.Sort(slots)
	return slices.Compact(slots)
}

// Run saves this node's records, and drops leftover slots while the node leads the source, until ctx ends.
func (k *Keeper) Run(ctx context.Context) {
	var adopted *fsm.State
	var failed time.Time // of the last attempt to adopt
	var visits schedule
	for retry.Sleep(ctx, retry.UntilTick(time.Second)) == nil {
		k.save(ctx)
		if !k.Cluster.IsLeader() {
			visits = k.visitDue(ctx, nil, nil)
			continue
		}
		s := k.Cluster.State()
		changed := adopted == nil || adopted.Follow.Epoch != s.Follow.Epoch || !slices.Equal(adopted.Nodes, s.Nodes)
		if changed && s.Follow.Conninfo != "" && time.Since(failed) >= retryEvery {
			if k.adopt(ctx, s) == nil {
				adopted = s
			} else {
				failed = time.Now() // following reports why the primary is unavailable
			}
		}
		visits = k.visitDue(ctx, visits, k.leftovers(k.Cluster.State()))
	}
}

// identity is what the attached primary must be.
func identity(s *fsm.State) stream.ServerIdentity {
	return stream.ServerIdentity{SystemID: s.Follow.SystemIdentifier, Timeline: s.FollowedTimeline(), Kind: s.Follow.Kind}
}

// isPrimary reports whether r is the record of the server that is attached to a source. A standby remains the same
// server on a new timeline.
func isPrimary(s *fsm.State, r command.ServerSlots) bool {
	id := identity(s)
	return r.Source == s.SourceName() && isAttached(s, r.Conninfo) && r.SystemIdentifier == id.SystemID &&
		(id.Timeline == 0 || r.Timeline == id.Timeline || id.Kind == pg.KindStandby)
}

// isAttached reports whether a connection string is the attached one, apart from its password.
func isAttached(s *fsm.State, conninfo string) bool {
	attached := s.Follow.Conninfo
	return attached != "" && (conninfo == attached || stream.WithoutPassword(conninfo) == stream.WithoutPassword(attached))
}

func holdSlot(s *fsm.State, source string) string {
	slot, _ := stream.HoldSlot(fsm.SlotOwner(s.Name, source)) // a cluster has a name
	return slot
}

func without(slots, others []string) []string {
	return slices.DeleteFunc(slices.Clone(slots), func(slot string) bool { return slices.Contains(others, slot) })
}
