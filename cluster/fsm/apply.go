package fsm

import (
	"fmt"
	"slices"
	"strings"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// RejectedError indicates that a command was rejected. The state is unchanged on every node.
type RejectedError struct {
	Reason string
	Never  bool // the command is invalid in any state, and should not have been proposed
}

func (r *RejectedError) Error() string { return r.Reason }

func refuse(format string, args ...any) error {
	return &RejectedError{Reason: fmt.Sprintf(format, args...)}
}

func never(format string, args ...any) error {
	return &RejectedError{Reason: fmt.Sprintf(format, args...), Never: true}
}

// Apply returns the state after a command, and the command's result, if it has one. On a RejectedError nothing but
// Index changes. Any other error means that this release cannot apply the command.
func (s *State) Apply(index uint64, c command.Command) (*State, any, error) {
	next := *s
	next.Index = index
	result, err := next.carryOut(c)
	if err == nil && next.NextBranch < s.NextBranch { // it has wrapped around
		err = refuse("lineage numbers are exhausted")
	}
	if err != nil {
		unchanged := *s
		unchanged.Index = index
		return &unchanged, nil, err
	}
	return &next, result, nil
}

// carryOut is apply for commands that may have come from anywhere. A panic refuses them, on every node alike. A release that has no such panic any more must refuse
// the same commands: nodes read old logs, too.
func (s *State) carryOut(c command.Command) (result any, err error) {
	defer func() {
		if p := recover(); p != nil {
			result, err = nil, never("%s can't be carried out: %v", command.Name(c), p)
		}
	}()
	return s.apply(c)
}

// apply changes s, a copy: slices are shared with the state before and cloned before they change.
func (s *State) apply(c command.Command) (any, error) {
	if made, ok := c.(*command.MakeCluster); ok {
		return nil, s.makeCluster(made)
	}
	if s.ID == "" {
		return nil, refuse("the cluster has not been created yet")
	}
	switch c := c.(type) {
	case *command.PutNode:
		return nil, s.putNode(c)
	case *command.SetNodeState:
		return nil, s.setNodeState(c)
	case *command.RemoveNode:
		return nil, s.removeCheckedNode(c)
	case *command.SetReplicas:
		return nil, s.setReplicas(c)
	case *command.AddReplica:
		return s.addReplica(c)
	case *command.ReplicaReady:
		return nil, s.replicaReady(c)
	case *command.DropReplica:
		return nil, s.dropReplica(c)
	case *command.LoseReplica:
		return nil, s.loseReplica(c)
	case *command.OrderReplicas:
		return nil, s.orderReplicas(c)
	case *command.CancelRemoval:
		return nil, s.cancelRemoval(c)
	case *command.SplitChunk:
		return nil, s.splitChunk(c)
	case *command.UnsplitChunk:
		return nil, s.unsplitChunk(c)
	case *command.Attach:
		return nil, s.attach(c)
	case *command.Detach:
		s.Source.Standbys = command.Standbys{}
		return nil, s.detach(c)
	case *command.TakeImport:
		return nil, s.takeImport(c)
	case *command.SetBranch:
		return s.setBranch(c)
	case *command.ForkBranch:
		return s.forkBranch(c)
	case *command.BeginTakeOver:
		return nil, beginTakeOver(s, c)
	case *command.RevokeTakeOver:
		return nil, revokeTakeOver(s, c)
	case *command.RecoverTakeOvers:
		s.TakeOvers = c.TakeOvers
		return nil, nil
	case *command.HoldLock:
		return holdLock(s, c)
	case *command.ReleaseLock:
		return nil, releaseLock(s, c)
	case *command.PutSpare:
		return nil, putSpare(s, c)
	case *command.ChangeQuorum:
		return nil, changeQuorum(s, c)
	case *command.SettleQuorum:
		return nil, settleQuorum(s, c)
	case *command.SetHandOver:
		return nil, setHandOver(s, c)
	case *command.SetOrder:
		return nil, setOrder(s, c)
	case *command.ReleaseDirectories:
		return nil, releaseDirectories(s, c)
	case *command.RecoverPrimary:
		return nil, recoverPrimary(s, c)
	case *command.ReportMachine:
		return nil, reportMachine(s, c)
	case *command.ConfirmRecovery:
		return nil, confirmRecovery(s)
	case *command.AdvanceRecovery:
		return nil, advanceRecovery(s, c)
	case *command.SuspendFailover:
		return nil, suspendFailover(s, c)
	case *command.PutKeptFiles:
		return nil, putKeptFiles(s, c)
	case *command.DropBranches:
		return nil, s.dropBranches()
	case *command.SetHole:
		return nil, s.setHole(c)
	case *command.ReserveTimeline:
		return s.reserveTimeline(c)
	case *command.ForgetSlot:
		s.Left = slices.DeleteFunc(slices.Clone(s.Left), func(l LeftSlot) bool { return l.Slot == c.Slot })
		return nil, nil
	case *command.RecordSlots:
		return nil, recordSlots(s, c)
	case *command.ReleaseSlots:
		s.Slots = s.Slots.Without(c.SlotServer, c.Slots)
		return nil, nil
	case *command.RecordRoots:
		return nil, recordRoots(s, c)
	case *command.SetStoreMark:
		return nil, setStoreMark(s, c)
	case *command.RecordCopy:
		return nil, recordCopy(s, c)
	case *command.SetManifest:
		return nil, s.setManifest(c)
	case *command.CollectObjects:
		s.CollectedUS = max(s.CollectedUS, c.BeforeUS)
		return nil, nil
	case *command.SetRetention:
		return nil, s.setRetention(c)
	case *command.PlanHorizon:
		return nil, s.planHorizon(c)
	case *command.ApplyHorizon:
		return nil, s.applyHorizon(c)
	case *command.ExpireLineage:
		return nil, expireLineage(s, c)
	case *command.ForgetLineage:
		return nil, forgetLineage(s, c)
	case *command.Lease:
		return s.lease(c)
	case *command.EndLeases:
		s.Leases = slices.DeleteFunc(slices.Clone(s.Leases), func(l Lease) bool {
			return slices.Contains(c.Leases, l.Number) && (c.Before == 0 || l.Renewed < c.Before)
		})
		return nil, nil
	case *command.PutMount:
		return nil, putMount(s, c)
	case *command.SetMountBackup:
		setMountBackup(s, c)
		return nil, nil
	case *command.AgeMounts:
		ageMounts(s, c)
		return nil, nil
	case *command.AddPoint:
		return nil, s.addPoint(c.Point)
	case *command.RemovePoint:
		s.Points = s.Points.without(func(p command.Point) bool { return p.Name == c.Name && p.LSN == c.LSN })
		return nil, nil
	case *command.BeginHistory:
		return nil, s.beginHistory(c)
	case *command.DropHistory:
		return nil, s.dropHistory(c)
	case *command.RaiseFormat:
		return nil, s.raiseFormat(c)
	case *command.AgeDropped:
		s.ageDropped()
		return nil, nil
	case *command.KeepFiles:
		return nil, s.keepFiles(c)
	case *command.RequireTLS:
		return nil, s.requireTLS(c)
	case *command.KeepSecrets:
		return nil, s.keepSecrets(c)
	case *command.PutToken:
		return nil, s.putToken(c)
	case *command.UseToken:
		return nil, s.useToken(c)
	case *command.PutCertificate:
		return nil, s.putCertificate(c)
	case *command.RevokeCertificate:
		return nil, s.revokeCertificate(c)
	case *command.SealConninfo:
		return nil, s.sealConninfo(c)
	case *command.KeepProof:
		s.keepProof(c.Proof)
		return nil, nil
	case *command.ReportChunks:
		return nil, s.reportChunks(c)
	case *command.AddSource:
		return nil, s.addSource(c)
	case *command.RemoveSource:
		return nil, s.removeSource(c)
	case *command.ForgetSource:
		return nil, s.forgetSource(c)
	case *command.SetHost, *command.RemoveHost, *command.SetLead, *command.SetStandbys, *command.SetSize:
		return nil, applyToHosts(s, c)
	case *command.PutNamedBranch:
		return nil, keepingMounts(s, c.Force, func() error { return putNamed(s, c) })
	case *command.DropNamedBranch:
		return nil, keepingMounts(s, c.Force, func() error { return dropNamed(s, c) })
	case *command.StartRefresh:
		return nil, startRefresh(s, c)
	case *command.FinishRefresh:
		return nil, keepingMounts(s, c.Force, func() error { return finishRefresh(s, c) })
	case *command.FailRefresh:
		return nil, failRefresh(s, c)
	case *command.StartEpoch:
		return nil, startEpoch(s, c)
	case *command.FenceEpoch:
		return nil, fenceEpoch(s, c)
	case *command.EndEpoch:
		return nil, endEpoch(s, c)
	case *command.OpenNamedBranch:
		return nil, openNamed(s, c)
	case *command.ReleaseWAL:
		return nil, releaseWAL(s, c)
	case *command.AcceptBranchLoss:
		return nil, acceptBranchLoss(s, c)
	case *command.SetBranchBackup:
		return nil, setBranchBackup(s, c)
	case *command.InSource:
		return s.inSource(c)
	case *command.Sync, *command.SetStore:
		return nil, nil
	}
	return nil, fmt.Errorf("command %s is not implemented", command.Name(c))
}

func (s *State) makeCluster(c *command.MakeCluster) error {
	switch {
	case s.ID != "":
		return refuse("cluster %s already exists", s.Name)
	case c.ID == "" || c.Name == "" || c.SegmentBlocks == 0:
		return refuse("a cluster requires an ID, a name and a segment size")
	case c.Shards == 0 || c.Shards > 1<<16:
		return refuse("invalid number of shards %d: must be between 1 and %d", c.Shards, 1<<16)
	}
	s.ID, s.Name, s.Format, s.Shards, s.SegmentBlocks, s.Replicas = c.ID, c.Name, c.Format, c.Shards, c.SegmentBlocks, c.Replicas
	s.Map = make([]Assignment, c.Shards)
	s.NextBranch, s.NextTimeline, s.NextLease, s.MapEpoch = 1, 2, 1, 1
	if c.RequireTLS {
		s.Security = Security{Required: true, Secrets: 1, Digest: c.Digest}
	}
	return nil
}

func (s *State) raiseFormat(c *command.RaiseFormat) error {
	if !s.AllKnow(c.Format) {
		return refuse("not all nodes support format %d", c.Format)
	}
	s.Format = max(s.Format, c.Format)
	return nil
}

// putNode adds a member or moves one. The first member gets all shards.
func (s *State) putNode(c *command.PutNode) error {
	if c.ID == "" || c.Name == "" || c.PageAddress == "" {
		return refuse("a node requires an ID, a name and an address")
	}
	if c.Format < s.leastFormat() {
		return refuse("node %s supports formats up to %d, but the cluster uses %d; run the newer release on it", c.Name, c.Format, s.leastFormat())
	}
	if s.Membership.WasRemoved(c.ID) {
		return refuse("node %s was removed from the cluster; it can join again with an empty data directory", c.Name)
	}
	other := s.NodeNamed(c.Name)
	if other != nil && other.ID != c.ID {
		if !c.ReplacesDeadNodeOfSameName {
			return refuse(`a node named %s is already a member (ID %s, %s); choose another name with --node, or run "everpage node remove %s"`,
				c.Name, other.ID, other.PageAddress, c.Name)
		}
		if err := s.removeNode(&command.RemoveNode{ID: other.ID, Force: false}); err != nil {
			return err
		}
	}
	n := Node{ID: c.ID, Name: c.Name, Zone: c.Zone, PageAddress: c.PageAddress, RaftAddress: c.RaftAddress, GossipAddress: c.GossipAddress, Format: c.Format,
		State: command.Active, Secrets: c.Secrets}
	if s.Security.Required && c.Secrets == 0 {
		return refuse("node %s has no certificate, but the cluster requires one; "+
			`run "everpage node token" on a member's machine, and start this node with --token-file`, c.Name)
	}
	if old := s.Node(c.ID); old != nil {
		if old.Name != c.Name {
			return refuse("node %s cannot be renamed to %s", old.Name, c.Name)
		}
		n.State = old.State
	} else {
		s.advanceMembership()
	}
	first := len(s.Nodes) == 0
	s.Nodes = slices.DeleteFunc(slices.Clone(s.Nodes), func(x Node) bool { return x.ID == c.ID })
	i, _ := slices.BinarySearchFunc(s.Nodes, c.Name, func(n Node, name string) int { return strings.Compare(n.Name, name) })
	s.Nodes = slices.Insert(s.Nodes, i, n)
	s.MapEpoch++
	if first {
		s.giveAll(c.ID)
	}
	for i, src := range s.Sources {
		if src.Host(c.ID) != nil { // its clients must learn the address
			_ = s.changeSource(i, func(view *State) error { view.MapEpoch++; return nil })
		}
	}
	return nil
}

// giveAll makes a node the one full replica of every shard, which it may be only while there is no history.
func (s *State) giveAll(node string) {
	s.Map = slices.Clone(s.Map)
	for i := range s.Map {
		epoch := s.Map[i].Epoch + 1
		s.Map[i] = Assignment{Epoch: epoch, Replicas: []Replica{{Node: node, Role: full, Since: epoch}}}
	}
	s.Chunks = nil
	s.MapEpoch++
}

// takeAll makes a node the one that has all shards of a new history. The others keep what they have of older ones, and join again.
func (s *State) takeAll(node string) {
	s.Map = slices.Clone(s.Map)
	for i := range s.Map {
		epoch := s.Map[i].Epoch + 1
		a := Assignment{Epoch: epoch, Replicas: []Replica{{Node: node, Role: full, Since: epoch}}}
		for _, r := range s.Map[i].Replicas {
			if r.Node != node {
				a.Replicas = append(a.Replicas, Replica{Node: r.Node, Role: joining, Since: epoch})
			}
		}
		s.Map[i] = a
	}
	s.Chunks = nil
	s.MapEpoch++
}

func (s *State) setNodeState(c *command.SetNodeState) error {
	if s.Node(c.ID) == nil {
		return refuse("node %s is not a member", c.ID)
	}
	if c.State != command.Active && c.State != command.Draining {
		return refuse("unknown node state %q", c.State)
	}
	s.Nodes = slices.Clone(s.Nodes)
	s.Node(c.ID).State = c.State
	s.advanceMembership()
	if c.State == command.Draining && !slices.ContainsFunc(s.Nodes, func(n Node) bool { return n.State == command.Active }) {
		return refuse("cannot drain node %s: no other node could take its shards", s.Node(c.ID).Name)
	}
	return nil
}

// lostNodeAdvice ends the refusal to remove the only replica of a shard, since a lost node cannot be drained.
const lostNodeAdvice = `if the node is permanently lost, use --force and then follow "everpage doctor": ` +
	`its shards may need a recovery from the object store, and without a backup their history is lost`

func (s *State) removeNode(c *command.RemoveNode) error {
	n := s.Node(c.ID)
	if n == nil {
		return refuse("node %s is not a member", c.ID)
	}
	name := n.Name
	if len(s.Nodes) == 1 {
		return refuse("cannot remove node %s: it is the last node of the cluster", name)
	}
	if shard, only := onlyReplica(s.Map, c.ID); only && !c.Force && len(s.Branches) > 0 {
		return refuse("node %s has the only full replica of shard %d; "+
			`run "everpage node drain %s" first, or restart a node that has another replica; %s`, name, shard, name, lostNodeAdvice)
	}
	s.Nodes = slices.DeleteFunc(slices.Clone(s.Nodes), func(x Node) bool { return x.ID == c.ID })
	s.recordRemoval(c.ID)
	withdrawNode(s, c.ID, len(s.Branches) == 0)
	if c.Slot != "" && s.Follow.keepsSlots() {
		s.Left = append(slices.Clone(s.Left), LeftSlot{Slot: c.Slot, Conninfo: s.Follow.Conninfo, Primary: s.Follow.Primary})
	}
	return removeFromSources(s, *n, c.Force)
}

// withdraw takes a node's replica away from an assignment, which is our own.
func withdraw(a *Assignment, node string) {
	if a.Replica(node) == nil {
		return
	}
	a.Replicas = slices.DeleteFunc(slices.Clone(a.Replicas), func(r Replica) bool { return r.Node == node })
	a.Epoch++
}

func (s *State) setReplicas(c *command.SetReplicas) error {
	if c.Replicas < 0 {
		return refuse("invalid number of replicas %d: use 1 or more, or 0 for one replica per node up to %d", c.Replicas, MaxReplicas)
	}
	if c.Replicas > len(s.Nodes) && !c.Recovered {
		return refuse("%d replicas require as many nodes, but the cluster has %d", c.Replicas, len(s.Nodes))
	}
	s.Replicas = c.Replicas
	return nil
}

func (s *State) raiseTimeline(tli pg.TimelineID) { s.NextTimeline = max(s.NextTimeline, tli+1) }
