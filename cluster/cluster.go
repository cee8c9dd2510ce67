// Package cluster manages a node's participation in its cluster: liveness (package members), consensus (packages raft
// and fsm), and joining. A single node runs the same code with one voter.
//
// Neither page reads nor WAL ingest wait for this package. Without a quorum no change can be committed, but every node
// keeps working with its last known state. That state is persisted next to the log, so it survives a restart.
package cluster

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/link"
	"everpage/cluster/members"
	"everpage/cluster/raft"
	"everpage/wal/retry"
)

// Config configures [Start].
type Config struct {
	Dir     string // directory for this package's state; created if absent
	Name    string
	Cluster string
	Zone    string
	Version string

	Page   string // where other nodes and clients reach this one
	Raft   string // host:port to listen on; port 0 picks a free one, preferring the last one used
	Gossip string
	// Advertise is the host at which other nodes reach Raft and gossip, if it differs from the listen host. The ports
	// are the same.
	Advertise string
	Join      []string // page addresses of members; if empty, a new node creates a cluster
	Key       []byte   // gossip key of 16, 24 or 32 bytes; nil: taken from Secrets
	Secrets   Secrets  // nil: no certificates
	Security  raft.Security

	Network         link.Network          // carries Raft, except for what Security dials; nil means the operating system's
	GossipTransport members.OpenTransport // nil means the operating system's UDP and TCP

	Shards        uint32 // this and the next two apply only when the cluster is created
	SegmentBlocks uint32
	Replicas      int

	Peers  Peers
	Logger *slog.Logger
	// Report receives the outcome of each attempt at a recurring task. If it is nil, failures are logged.
	Report func(task string, err error)

	RaftTimeout time.Duration // see raft.Options
	FastGossip  bool
}

// Secrets provides the keys that only nodes hold. They may be rotated at any time.
type Secrets interface {
	// Version is 0 while there are none.
	Version() uint64
	Digest() string
	// Gossip returns the gossip keys. The first encrypts.
	Gossip() [][]byte
	// Seal deterministically encrypts text for the Raft log. Unseal returns unsealed text unchanged.
	Seal(text string) (string, error)
	Unseal(text string) (string, error)
}

// none are no secrets.
type none struct{}

func (none) Version() uint64  { return 0 }
func (none) Digest() string   { return "" }
func (none) Gossip() [][]byte { return nil }

func (none) Seal(text string) (string, error)   { return text, nil }
func (none) Unseal(text string) (string, error) { return text, nil }

// gossipKeys are those that all nodes have: the configured one, or those of the secrets once every node must have these.
func (c *Cluster) gossipKeys() [][]byte {
	switch {
	case len(c.cfg.Key) > 0:
		return [][]byte{c.cfg.Key}
	case c.State().Security.Required:
		return c.cfg.Secrets.Gossip()
	}
	return nil
}

// Peers calls other nodes at their page addresses.
type Peers interface {
	Join(ctx context.Context, address string, r JoinRequest) (JoinAnswer, error)
	// Propose asks another node to append a command to the log. If forwarded is set, that node must not forward it
	// again.
	Propose(ctx context.Context, address string, entry []byte, forwarded bool) (Outcome, error)
}

// Outcome is the result of a command.
type Outcome = fsm.Outcome

// State is the replicated state of the cluster.
type State = fsm.State

// LeftSlot is a replication slot that has to be dropped.
type LeftSlot = fsm.LeftSlot

// JoinRequest describes a node that is joining, or whose addresses have changed.
type JoinRequest struct {
	ID, Name, Zone        string
	Cluster, ClusterID    string
	Page, Raft, Gossip    string
	Format, SegmentBlocks uint32
	Proof                 []byte
	Secrets               uint64 // the version that it has
	Forwarded             bool
}

// JoinAnswer describes the cluster to a new member.
type JoinAnswer struct {
	Cluster, ClusterID            string
	Shards, SegmentBlocks, Format uint32
	Gossip                        []string
	Refused                       string
	Removed                       bool // with Refused: the node was removed, and must stop
}

// Cluster is this node's handle on the cluster, scoped to one source; see [Cluster.Source].
type Cluster struct {
	*member
	source string // ID
	branch string // the named branch that its view shows as main; see ForBranch
	view   atomic.Pointer[derived]
	opened atomic.Pointer[opened]
}

// member is what the Clusters of all sources share.
type member struct {
	cfg     Config
	id      identity
	machine *fsm.FSM
	raft    *raft.Raft
	members *members.Members
	gossip  atomic.Pointer[members.Members] // members, for Raft's own goroutines
	cached  atomic.Pointer[State]           // until the log has come as far

	slots     atomic.Pointer[decryptedSlots]
	role      atomic.Pointer[chan struct{}] // see LeadershipChanged
	gathering gathering
	lease     lease

	saving        retry.Mutex     // held during SaveState
	removing      retry.Mutex     // held during RemoveMember
	configuring   retry.Mutex     // held while the Raft configuration is compared with the state and changed
	membership    context.Context // ends when this node is excluded
	endMembership context.CancelCauseFunc

	stop  context.CancelFunc
	group *errgroup.Group
}

// ErrRefused indicates that the cluster rejected this node.
var ErrRefused = errors.New("the cluster rejected this node")

// Start creates, joins or rejoins a cluster.
func Start(ctx context.Context, cfg Config) (_ *Cluster, err error) {
	if cfg.Secrets == nil {
		cfg.Secrets = none{}
	}
	c := &Cluster{member: &member{cfg: cfg, machine: fsm.New(nil)}}
	if c.id, err = loadIdentity(&cfg); err != nil {
		return nil, err
	}
	if c.id.Excluded != "" {
		return nil, fmt.Errorf("%s; %s", c.id.Excluded, rejoinRemedy)
	}
	c.membership, c.endMembership = context.WithCancelCause(context.Background())
	cached, err := loadCache(cfg.Dir)
	if err != nil {
		return nil, err
	}
	c.cached.Store(cached)
	c.role.Store(new(make(chan struct{})))
	c.gathering.wake = make(chan struct{}, 1)
	listener, err := c.listen(cfg.Raft, c.id.Raft)
	if err != nil {
		return nil, fmt.Errorf("raft service: %w; use --raft to choose another address", err)
	}
	// Without a snapshot, the state has no ID until a leader is elected, and that may have to be this node.
	savedID := c.id.ClusterID
	c.raft, err = raft.Start(raft.Options{
		ID:        c.id.ID,
		Dir:       filepath.Join(cfg.Dir, "raft"),
		Listen:    listener,
		Advertise: cfg.Advertise,
		Bootstrap: len(cfg.Join) == 0 && c.id.ClusterID == "",
		Applied:   c.newer(c.machine.State()).Index,
		AddressOf: c.raftAddress,
		Timeout:   cfg.RaftTimeout,
		Logger:    cfg.Logger,
		Cluster:   func() string { return cmp.Or(c.machine.State().ID, savedID) },
		Security:  cfg.Security,
		Network:   cfg.Network,
	}, c.machine)
	if err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	runCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	c.stop = stop
	c.group, runCtx = errgroup.WithContext(runCtx)
	defer func() {
		if err != nil {
			err = errors.Join(err, c.Close())
		}
	}()
	if err := errors.Join(c.renamed(), c.enter(ctx)); err != nil {
		return nil, err
	}
	c.group.Go(func() error { return c.keepCache(runCtx) })
	c.group.Go(func() error { return c.stayMember(runCtx) })
	c.group.Go(func() error { return c.stopIfDiverged(runCtx) })
	c.group.Go(func() error { return c.lead(runCtx) })
	c.group.Go(func() error { return c.proposeGathered(runCtx) })
	c.group.Go(func() error { return c.lease.renew(runCtx, c) })
	if err := c.awaitState(ctx); err != nil {
		return nil, err
	}
	return c, nil
}

// listen prefers the port it had last time where any would do.
func (c *Cluster) listen(address, last string) (net.Listener, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	network := link.OrSystem(c.cfg.Network)
	if lastHost, lastPort, err := net.SplitHostPort(last); port == "0" && err == nil && lastHost == cmp.Or(c.cfg.Advertise, host) {
		if l, err := network.Listen("tcp", net.JoinHostPort(host, lastPort)); err == nil {
			return l, nil
		}
	}
	return network.Listen("tcp", address)
}

// enter makes this node a member, if it is none, and starts gossiping.
func (c *Cluster) enter(ctx context.Context) error {
	var gossip []string
	if c.id.ClusterID == "" && len(c.cfg.Join) > 0 {
		// The gossip address must be told before gossip can start, since only members may gossip.
		if err := c.chooseGossip(); err != nil {
			return err
		}
		answer, err := c.join(ctx)
		if err != nil {
			return err
		}
		c.id.ClusterID = answer.ClusterID
		if err := c.id.save(c.cfg.Dir); err != nil {
			return err
		}
		gossip = answer.Gossip
		waitCtx, cancel := context.WithTimeout(ctx, joinWait)
		defer cancel()
		if _, err := c.Until(waitCtx, func(s *State) bool { return s.Node(c.id.ID) != nil }); err != nil {
			return fmt.Errorf("the cluster accepted this node, but no Raft log arrives on %s: %w", c.raft.Address(), err)
		}
	} else if c.id.ClusterID == "" {
		if err := c.makeCluster(ctx); err != nil {
			return err
		}
	} else if c.raft.Alone() {
		if err := c.applyOwnLog(ctx); err != nil {
			return fmt.Errorf("the cluster's only voter did not become the leader: %w", err)
		}
	}
	for _, n := range c.State().Nodes {
		gossip = append(gossip, n.GossipAddress)
	}
	if err := c.startGossip(); err != nil {
		return err
	}
	if err := c.rememberAddresses(); err != nil {
		return err
	}
	if err := c.members.Join(gossip); err != nil {
		c.cfg.Logger.Warn("no other node responds on the gossip port; retrying", "error", err)
	}
	if c.raft.Alone() && c.raft.Leads() { // so that the map says where this node is from the first moment on
		err := c.announce(ctx)
		if err != nil && c.Err() == nil && c.raft.DiskError() == nil { // stayMember tries again
			return err
		}
	}
	return nil
}

// applyOwnLog waits until the only voter leads, and has applied its log. That takes a new entry. If the disk has no room for
// it, Raft keeps trying, and the state is computed from the log meanwhile: the saved one may be much older on such a disk.
func (c *Cluster) applyOwnLog(ctx context.Context) error {
	return c.whenLeader(ctx, func() error {
		err := c.raft.Barrier(ctx)
		full := c.raft.DiskError()
		if err == nil || full == nil {
			return err
		}
		c.cfg.Logger.Error("starting without a leader", "error", full)
		state, err := c.raft.StateOfLog()
		if err != nil {
			return err
		}
		c.cached.Store(c.newer(state))
		return nil
	})
}

// chooseGossip settles a free port, so that it can be told.
func (c *Cluster) chooseGossip() error {
	host, port, err := net.SplitHostPort(c.cfg.Gossip)
	if err != nil {
		return fmt.Errorf("gossip address %q: %w", c.cfg.Gossip, err)
	}
	if port != "0" {
		return nil
	}
	l, err := c.listen(c.cfg.Gossip, c.id.Gossip)
	if err != nil {
		return fmt.Errorf("gossip service: %w", err)
	}
	defer l.Close()
	_, port, err = net.SplitHostPort(l.Addr().String())
	c.cfg.Gossip = net.JoinHostPort(host, port)
	return err
}

func (c *Cluster) startGossip() error {
	if err := c.chooseGossip(); err != nil {
		return err
	}
	var err error
	c.members, err = members.Start(members.Options{
		Self: members.Meta{ID: c.id.ID, Name: c.cfg.Name, Cluster: c.id.ClusterID, Page: c.cfg.Page, Raft: c.raft.Address(), Zone: c.cfg.Zone, Format: fsm.Format,
			Version: c.cfg.Version},
		Listen: c.cfg.Gossip, Advertise: c.cfg.Advertise, Keys: c.gossipKeys(), Logger: c.cfg.Logger, Fast: c.cfg.FastGossip,
		Transport: c.cfg.GossipTransport,
	})
	if err != nil {
		return err
	}
	c.gossip.Store(c.members)
	return nil
}

// makeCluster agrees with itself on a new cluster.
func (c *Cluster) makeCluster(ctx context.Context) error {
	err := c.whenLeader(ctx, func() error {
		if err := c.raft.Barrier(ctx); err != nil {
			return err
		}
		if c.State().ID != "" { // a start before this one came this far
			return nil
		}
		_, err := c.applyHere(ctx, &command.MakeCluster{
			ID: newID(), Name: c.cfg.Cluster, Format: fsm.Format, Shards: c.cfg.Shards, SegmentBlocks: c.cfg.SegmentBlocks, Replicas: c.cfg.Replicas,
			RequireTLS: c.cfg.Secrets.Version() > 0, Digest: c.cfg.Secrets.Digest(),
		})
		return err
	})
	if err != nil {
		return fmt.Errorf("could not create cluster %s: %w", c.cfg.Cluster, err)
	}
	c.id.ClusterID = c.State().ID
	return c.id.save(c.cfg.Dir)
}

const (
	leadWait  = 30 * time.Second
	retryWait = 20 * time.Millisecond
)

// whenLeader repeats fn until this node leads.
func (c *Cluster) whenLeader(ctx context.Context, fn func() error) error {
	ctx, cancel := context.WithTimeout(ctx, leadWait)
	defer cancel()
	for {
		err := fn()
		if !errors.Is(err, raft.ErrNotLeader) {
			return err
		}
		if retry.Sleep(ctx, retryWait) != nil {
			return err
		}
	}
}

// Close stops this node's participation without notifying the others.
func (c *Cluster) Close() error {
	c.stop()
	err := c.group.Wait()
	if errors.Is(err, context.Canceled) {
		err = nil
	}
	if c.members != nil {
		err = errors.Join(err, c.members.Close())
	}
	return errors.Join(err, c.raft.Close())
}

// Failed returns a channel that is closed when the log contains an entry that needs a newer release. The node then
// keeps its last state, as if partitioned. Err returns the cause.
func (c *Cluster) Failed() <-chan struct{} { return c.machine.Failed() }

// Err returns the reason why Failed was closed.
func (c *Cluster) Err() error { return c.machine.Err() }

// Skipped reports the log entries that no node can apply.
func (c *Cluster) Skipped() fsm.Skipped { return c.machine.Skipped() }

// Warnings describes any problems with the Raft log.
func (c *Cluster) Warnings() (list []string) {
	if err := c.Err(); err != nil {
		list = append(list, fmt.Sprintf("this node continues with its last known cluster state and applies no further changes: %v", err))
	}
	if s := c.Skipped(); s.Commands > 0 {
		list = append(list, fmt.Sprintf("%d commands in the cluster's Raft log could not be applied, and all nodes skipped them; the last is %s", s.Commands, s.Last))
	}
	return list
}

// ID returns this node's ID, which is generated with its data directory.
func (c *Cluster) ID() string { return c.id.ID }

// State returns the newest state known to this node. The result is immutable.
func (c *Cluster) State() *State {
	return c.open(c.viewOf(c.newer(c.machine.State())))
}

// newer is a state of the log, or the one that was kept beside it as long as that is newer.
func (c *Cluster) newer(s *State) *State {
	if k := c.cached.Load(); k != nil {
		if s.Index < k.Index {
			return k
		}
		c.cached.CompareAndSwap(k, nil)
	}
	return s
}

// Watch returns the newest state and a channel that is closed when there may be a newer one.
func (c *Cluster) Watch() (*State, <-chan struct{}) {
	s, changed := c.machine.WatchSource(c.source)
	return c.open(c.viewOf(c.newer(s))), changed
}

// Until waits for a state that ok accepts.
func (c *Cluster) Until(ctx context.Context, ok func(*State) bool) (*State, error) {
	for {
		_, changed := c.machine.Watch() // of any source: ok may look at Index
		s := c.State()
		if ok(s) {
			return s, nil
		}
		select {
		case <-ctx.Done():
			return s, context.Cause(ctx)
		case <-c.Failed():
			return s, c.Err()
		case <-changed:
		}
	}
}

// IsLeader reports whether this node leads the source now, and has caught up with the log.
func (c *Cluster) IsLeader() bool {
	if c.source == "" {
		return c.raft.Leads() && c.Err() == nil
	}
	return c.lease.valid() && c.State().Source.Lead == c.id.ID && c.Err() == nil
}

// LeadershipChanged returns a channel that is closed when this node next becomes the Raft leader, or steps down.
func (c *Cluster) LeadershipChanged() <-chan struct{} { return *c.role.Load() }

// Term returns the current term of the source's leadership: no two leaders have one in common.
func (c *Cluster) Term() uint64 {
	if c.source == "" {
		return c.raft.Term()
	}
	return c.State().Source.Term
}

// Leader returns the id of the node that leads the source, "" if none is known.
func (c *Cluster) Leader() string {
	if c.source == "" {
		return c.raft.Leader()
	}
	if lead := c.State().Source.Lead; lead != c.id.ID || c.lease.valid() {
		return lead
	}
	return ""
}

// TransferLeadership makes another node the source's leader: a voter for the default source, and a host for any other.
// It must be called on the leader.
func (c *Cluster) TransferLeadership(ctx context.Context, id string) error {
	if c.source == "" {
		return c.raft.TransferTo(ctx, id)
	}
	source := c.State().Source
	if source.Lead != c.id.ID {
		return raft.ErrNotLeader
	}
	_, err := c.Propose(ctx, &command.SetLead{Node: id, Term: source.Term, Handover: true})
	return err
}

// Servers lists the Raft members, whichever sources they host.
func (c *Cluster) Servers() ([]raft.Server, error) { return c.raft.Servers() }

// Applied returns the index of the last log entry that this node has.
func (c *Cluster) Applied() uint64 { return c.raft.Applied() }

// Members lists the nodes that gossip knows.
func (c *Cluster) Members() []members.Member { return c.members.List() }

// MembersChanged returns a channel that is closed at the next change in gossip membership.
func (c *Cluster) MembersChanged() <-chan struct{} { return c.members.Changed() }

// Alive reports whether gossip considers a node alive, and when that last changed. since is zero if the node has not
// been seen since this one started.
func (c *Cluster) Alive(id string) (alive bool, since time.Time) {
	if id == c.id.ID {
		return true, time.Time{}
	}
	m, ok := c.members.Get(id)
	if !ok {
		return false, time.Time{}
	}
	return m.Alive, m.Since
}

// PageAddress returns the address of a node's page service, or "" if the node is unknown.
func (c *Cluster) PageAddress(id string) string {
	if c.members != nil {
		if m, ok := c.members.Get(id); ok {
			return m.Page
		}
	}
	if n := c.State().Whole().Node(id); n != nil {
		return n.PageAddress
	}
	return ""
}

// raftAddress is where a node listens for Raft.
func (c *Cluster) raftAddress(id string) string {
	if m := c.gossip.Load(); m != nil {
		if m, ok := m.Get(id); ok {
			return m.Raft
		}
	}
	if n := c.State().Whole().Node(id); n != nil {
		return n.RaftAddress
	}
	return ""
}

func newID() string {
	b := make([]byte, 8)
	rand.Read(b) // never fails
	return hex.EncodeToString(b)
}

// proof shows that a node has the gossip key, without telling it.
func proof(key []byte, id, name string) []byte {
	if len(key) == 0 {
		return nil
	}
	h := hmac.New(sha256.New, key)
	fmt.Fprintf(h, "everpage join\x00%s\x00%s", id, name)
	return h.Sum(nil)
}
