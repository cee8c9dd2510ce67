package cluster

import (
	"context"
	"crypto/hmac"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/wal/retry"
)

// joinWait is how long a new node waits for a member to take it.
const joinWait = time.Minute

func (c *Cluster) request() JoinRequest {
	gossip := c.cfg.Gossip
	if _, port, err := net.SplitHostPort(gossip); err == nil && c.cfg.Advertise != "" {
		gossip = net.JoinHostPort(c.cfg.Advertise, port)
	}
	if c.members != nil {
		gossip = c.members.Address()
	}
	return JoinRequest{
		ID: c.id.ID, Name: c.cfg.Name, Zone: c.cfg.Zone, Cluster: c.cfg.Cluster, ClusterID: c.id.ClusterID, Page: c.cfg.Page, Raft: c.raft.Address(), Gossip: gossip,
		Format: fsm.Format, SegmentBlocks: c.cfg.SegmentBlocks, Proof: proof(c.cfg.Key, c.id.ID, c.cfg.Name), Secrets: c.cfg.Secrets.Version(),
	}
}

// join asks the members named by --join until one answers.
func (c *Cluster) join(ctx context.Context) (JoinAnswer, error) {
	ctx, cancel := context.WithTimeout(ctx, joinWait)
	defer cancel()
	told := false
	for {
		var errs []error
		for _, address := range c.cfg.Join {
			if address == c.cfg.Page { // all nodes may be given the same list
				continue
			}
			answer, err := c.cfg.Peers.Join(ctx, address, c.request())
			if err == nil && answer.Refused != "" {
				return answer, fmt.Errorf("%w: %s", ErrRefused, answer.Refused)
			}
			if err == nil {
				return answer, nil
			}
			errs = append(errs, err)
		}
		if !told {
			c.cfg.Logger.Warn("no member has accepted this node yet", "error", errors.Join(errs...))
			told = true
		}
		if retry.Sleep(ctx, 500*time.Millisecond) != nil {
			return JoinAnswer{}, fmt.Errorf("could not join through any of the nodes in --join (%s): %w", strings.Join(c.cfg.Join, ", "), errors.Join(errs...))
		}
	}
}

// awaitState waits until the node knows its cluster. One that was interrupted while joining has saved no state, and
// cannot apply its Raft log before a leader says how much of it is committed.
func (c *Cluster) awaitState(ctx context.Context) error {
	if c.State().ID != "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, joinWait)
	defer cancel()
	stop := context.AfterFunc(c.membership, cancel)
	defer stop()
	_, err := c.Until(ctx, func(s *State) bool { return s.ID != "" })
	if reason := c.Exclusion(); reason != nil {
		return reason
	}
	if err != nil {
		return fmt.Errorf("this node has no copy of the cluster's state, and no leader has sent one; start the other nodes: %w", err)
	}
	return nil
}

// HandleJoin admits a new member, or updates the addresses of an existing one.
func (c *Cluster) HandleJoin(ctx context.Context, r JoinRequest) (JoinAnswer, error) {
	if reason := c.refuses(r); reason != "" {
		c.cfg.Logger.Warn("rejected a join request", "node", r.Name, "address", r.Page, "reason", reason)
		return JoinAnswer{Refused: reason}, nil
	}
	c.meet(r)
	if !c.raft.Leads() {
		leader := c.raft.Leader()
		address := c.PageAddress(leader)
		if leader == "" || address == "" || r.Forwarded {
			return JoinAnswer{}, fmt.Errorf("node %s cannot accept a new member: %w", c.cfg.Name, ErrNoLeader)
		}
		r.Forwarded = true
		return c.cfg.Peers.Join(ctx, address, r)
	}
	if err := c.raft.Barrier(ctx); err != nil { // a new leader may not have applied its log yet
		return JoinAnswer{}, err
	}
	if r.ClusterID != "" && c.State().Node(r.ID) == nil {
		return c.answerFormerMember(ctx, r)
	}
	put := c.put(r)
	if other := c.State().NodeNamed(r.Name); other != nil && other.ID != r.ID {
		// Two processes can't be at one address, and a dead node that lost its directory comes back under a new id.
		alive, since := c.Alive(other.ID)
		put.ReplacesDeadNodeOfSameName = other.PageAddress == r.Page || (!alive && !since.IsZero())
	}
	if !c.recorded(r) {
		o, err := c.applyHere(ctx, put)
		if err != nil {
			return JoinAnswer{}, err
		}
		if o.Refused != "" {
			return JoinAnswer{Refused: o.Refused}, nil
		}
	}
	if err := c.admit(ctx); err != nil { // without this the new node hears nothing of the log
		return JoinAnswer{}, err
	}
	s := c.State()
	answer := JoinAnswer{Cluster: s.Name, ClusterID: s.ID, Shards: s.Shards, SegmentBlocks: s.SegmentBlocks, Format: s.Format}
	for _, n := range s.Nodes {
		if n.ID != r.ID {
			answer.Gossip = append(answer.Gossip, n.GossipAddress)
		}
	}
	return answer, nil
}

// meet starts to gossip with a member that has announced itself. Raft takes its addresses from gossip, so nodes that
// have all moved can elect a leader, which then records where they are.
func (c *Cluster) meet(r JoinRequest) {
	alive, _ := c.Alive(r.ID)
	if alive || r.ClusterID == "" || r.Forwarded {
		return
	}
	if err := c.members.Join([]string{r.Gossip}); err != nil {
		c.cfg.Logger.Warn("a node does not respond on its gossip port", "node", r.Name, "address", r.Gossip, "error", err)
	}
}

// answerFormerMember is the leader's answer to a node that was admitted once, but is not in the state.
func (c *Cluster) answerFormerMember(ctx context.Context, r JoinRequest) (JoinAnswer, error) {
	if err := c.admit(ctx); err != nil { // it must not stop while it has a vote
		return JoinAnswer{}, err
	}
	removed := c.State().Membership.WasRemoved(r.ID) // if not, the leader's own state may have been set back
	return JoinAnswer{Refused: "it is no longer a member; " + rejoinRemedy, Removed: removed}, nil
}

// refuses is why a node can't be a member, as far as that can be told without the state.
func (c *Cluster) refuses(r JoinRequest) string {
	s := c.State()
	switch {
	case s.ID == "":
		return "the contacted node has not joined a cluster yet"
	case !hmac.Equal(r.Proof, proof(c.cfg.Key, r.ID, r.Name)):
		return "its gossip key differs from the cluster's; use the same --gossip-key on all nodes"
	case r.Cluster != s.Name:
		return fmt.Sprintf("it was started for cluster %s, but this is cluster %s; specify that name with --cluster", r.Cluster, s.Name)
	case r.ClusterID != "" && r.ClusterID != s.ID:
		return fmt.Sprintf("its data directory belongs to another cluster (%s, not %s); use an empty --data directory", r.ClusterID, s.ID)
	case r.Format < fsm.MinFormat:
		return "it runs a release before 0.8; " + upgradeRemedy
	case r.Format < s.Format:
		return fmt.Sprintf("it supports formats up to %d, but the cluster uses %d; run the newer release on it", r.Format, s.Format)
	case r.SegmentBlocks != s.SegmentBlocks:
		return fmt.Sprintf("its chunks have %d blocks, but the cluster's have %d", r.SegmentBlocks, s.SegmentBlocks)
	}
	return ""
}

func (c *Cluster) put(r JoinRequest) *command.PutNode {
	return &command.PutNode{
		ID: r.ID, Name: r.Name, Zone: r.Zone, PageAddress: r.Page, RaftAddress: r.Raft, GossipAddress: r.Gossip, Format: r.Format, Secrets: r.Secrets,
	}
}

// announce makes the state say where this node is, as its leader.
func (c *Cluster) announce(ctx context.Context) error {
	if c.recorded(c.request()) || c.absentFromState() {
		return nil
	}
	o, err := c.applyHere(ctx, c.put(c.request()))
	if err == nil && o.Refused != "" {
		err = fmt.Errorf("%w: %s", ErrRefused, o.Refused)
	}
	return err
}

// absentFromState reports whether the cluster has members, and this node is not among them.
func (c *Cluster) absentFromState() bool {
	s := c.State()
	return len(s.Nodes) > 0 && s.Node(c.id.ID) == nil
}

// recorded reports whether the state describes a node as its request does.
func (c *Cluster) recorded(r JoinRequest) bool {
	n := c.State().Node(r.ID)
	return n != nil && n.PageAddress == r.Page && n.RaftAddress == r.Raft && n.GossipAddress == r.Gossip && n.Zone == r.Zone && n.Format == r.Format &&
		n.Secrets == r.Secrets
}

const memberEvery = time.Second

// stayMember tells the cluster where this node is until the state says so, and finds the others again after a partition.
func (c *Cluster) stayMember(ctx context.Context) error {
	for n := 0; ; n++ {
		c.report("announcing the node to the cluster", c.ensureAnnounced(ctx))
		c.report("changing the gossip encryption key", c.members.SetKeys(c.gossipKeys()))
		c.report("encrypting the primary's password in the Raft log", c.sealOld(ctx))
		if n%5 == 0 {
			c.rejoinGossip()
		}
		if retry.Sleep(ctx, retry.UntilTick(memberEvery)) != nil {
			return ctx.Err()
		}
	}
}

// ensureAnnounced records this node's addresses in the cluster state, unless they are current. A node that hears from no
// leader also announces itself, because the others may have moved or removed it.
func (c *Cluster) ensureAnnounced(ctx context.Context) error {
	switch {
	case c.Exclusion() != nil:
		return nil
	case c.raft.Leads():
		return c.announce(ctx)
	case !c.recorded(c.request()):
		return c.announceToOthers(ctx)
	case c.raft.Leader() == "" && c.State().Format >= fsm.MinFormat:
		if err := c.announceToOthers(ctx); errors.Is(err, ErrRefused) { // the lack of a leader is reported elsewhere
			return err
		}
	}
	return nil
}

// announceToOthers sends a join request to each known node in turn, until one reaches the leader.
func (c *Cluster) announceToOthers(ctx context.Context) error {
	var errs []error
	for _, address := range c.contacts() {
		callCtx, cancel := context.WithTimeout(ctx, 5*time.Second)
		answer, err := c.cfg.Peers.Join(callCtx, address, c.request())
		cancel()
		if answer.Removed {
			c.exclude(ErrRemoved)
			return nil
		}
		if answer.Refused != "" {
			err = fmt.Errorf("%w; it still serves reads of its local data: %s", ErrRefused, answer.Refused)
		} else if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// report passes the outcome of a recurring task to Config.Report.
func (c *Cluster) report(task string, err error) {
	if c.cfg.Report != nil {
		c.cfg.Report(task, err)
	} else if err != nil && !errors.Is(err, context.Canceled) {
		c.cfg.Logger.Warn("a background task is failing: "+task, "error", err)
	}
}

// contacts are the page addresses of other nodes, the leader's first.
func (c *Cluster) contacts() []string {
	var out []string
	add := func(a string) {
		if a != "" && a != c.cfg.Page && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	add(c.PageAddress(c.raft.Leader()))
	for _, m := range c.members.List() {
		if m.Alive {
			add(m.Page)
		}
	}
	for _, a := range c.cfg.Join {
		add(a)
	}
	for _, n := range c.State().Nodes {
		add(n.PageAddress)
	}
	return out
}

// rejoinGossip contacts members that gossip doesn't see: after a partition nobody else would.
func (c *Cluster) rejoinGossip() {
	var lost []string
	for _, n := range c.State().Nodes {
		if alive, _ := c.Alive(n.ID); !alive {
			lost = append(lost, n.GossipAddress)
		}
	}
	if err := c.members.Join(lost); err != nil {
		c.cfg.Logger.Debug("nodes that left the gossip pool do not respond", "error", err)
	}
}
