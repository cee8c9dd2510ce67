// Package fsm defines the replicated state of a cluster, and how commands change it. A published [State] is immutable,
// and so safe for concurrent reads. [State.Apply] returns the next state deterministically: it uses no clock, network
// or randomness.
//
// A [Branch] is a lineage, a numbered line of history, and branch numbers are lineage numbers. The branches that users
// create are in [Named].
package fsm

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"everpage/cluster/catalog"
	"everpage/cluster/command"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// Format is the newest cluster format that this release supports. A cluster keeps its format until it is raised. The
// formats add:
//   - 2: multiple histories
//   - 3: configuration files newer than the base backup
//   - 4: resuming an earlier history
//   - 5: certificates and proofs
//   - 6: single-LSN leases
//   - 7: compressed images
//   - 8: reclaiming the timelines of clones, kept points, multiple sources, and branches
//   - 9: replication slots recorded by server, following standbys, superseded lineages, and older image layers
//   - 10: the stamps of roots, the membership epoch, removed nodes, expired lineages, the leases of mounts, and the
//     refreshes of branches
//   - 11: the mark of the object store
//   - 12: take-overs
//   - 13: the address of a take-over's successor, and the primary lock
//   - 14: primaries whose mount sends the WAL
const Format = SenderFormat

// MinFormat is the format of release 0.8. A node raises its cluster to it before it serves, so only this package, which
// replays old entries, knows of earlier ones.
const MinFormat = SuccessorFormat

// BackupFormat is the cluster format of release 0.6.
const BackupFormat = 11

// OperationsFormat is the cluster format of release 0.5.
const OperationsFormat = 10

// PointsFormat is the format of clusters that can have kept points and keep WAL.
const PointsFormat = 8

// MaxReplicas caps the default number of replicas.
const MaxReplicas = 3

// State is the replicated state of the cluster, or the view of one source; see Source. It must not be modified.
type State struct {
	Index uint64 // of the last command applied

	ID            string // of the cluster, made once
	Name          string
	Format        uint32
	Shards        uint32
	SegmentBlocks uint32
	Replicas      int // wanted; 0: as many as there are nodes, at most MaxReplicas

	Nodes    []Node // by name
	Map      []Assignment
	MapEpoch uint64 // increases with every change of the clients' shard map

	Follow       Follow
	Branches     []Branch // by number
	Named        Named    `json:",omitempty"`
	Main         uint32   // the lineage that the alias main names, 0: none yet
	NextBranch   uint32
	NextTimeline pg.TimelineID
	Left         []LeftSlot

	Store     string     // written by older releases; preserved unchanged
	Manifests []Manifest // by lineage and shard
	// CollectedUS is the garbage collection cutoff, in µs since 1970 by the store's clock. Older objects that no
	// current manifest needs may have been deleted.
	CollectedUS int64 `json:",omitempty"`
	Retention   time.Duration
	// RetentionBytes is the amount of WAL whose history is kept if Retention is 0. If both are 0, everything is kept.
	RetentionBytes uint64
	// RetentionSet distinguishes a policy that keeps everything from no policy. It requires SenderFormat.
	RetentionSet bool      `json:",omitempty"`
	Horizons     []Horizon // by lineage
	Leases       []Lease   // by number
	NextLease    uint64
	Keep         command.Keep `json:",omitzero"`
	Points       Points       `json:",omitempty"`

	// Chunks lists, in order, the chunks that clients read from dedicated replicas. Their shards' replicas keep them
	// too, so that backups, shard moves and database copies need only the shard.
	Chunks []Override `json:",omitempty"`

	// Inventory holds the chunks of all lineages as reported by their owners, or is nil. It is encoded separately.
	Inventory *catalog.Catalog `json:"-"`

	Restored []Restored `json:",omitempty"` // the newest ones, oldest first

	TakeOvers command.TakeOvers `json:",omitzero"`
	Primary   command.Primary   `json:",omitzero"`

	// Files holds the configuration files newer than the base backup, by LSN within each lineage.
	Files []command.FilesVersion `json:",omitempty"`

	Security Security `json:",omitzero"`

	Membership Membership `json:",omitzero"` // empty in views

	Proofs []command.Proof `json:",omitempty"` // the newest proofs and the last successful one, oldest first

	Roots RootStamps `json:",omitempty"` // the roots in the object store from which this state descends

	// StoreMark names an object that the cluster's object store has. It is empty without one, and before BackupFormat.
	StoreMark string `json:",omitempty"`

	Copies []command.Copy `json:",omitempty"` // of the object store

	Former []string `json:",omitempty"` // cluster IDs from before each use of Alone, oldest first

	Source  SourceInfo `json:",omitzero"`
	Sources []*Source  `json:",omitempty"` // all but the default source, by name; nil in their views

	Slots SlotRecords `json:",omitempty"` // of all sources, including deleted ones; nil in views

	whole *State // that this is a view of; nil: this is the whole
}

// Node is a member.
type Node struct {
	ID            string
	Name          string
	Zone          string
	PageAddress   string
	RaftAddress   string
	GossipAddress string
	Format        uint32
	State         command.NodeState
	Secrets       uint64 `json:",omitempty"` // version of its secrets; 0: it accepts no TLS
}

// Replica assignments use the types of package placement.
type (
	Assignment = placement.Assignment
	Replica    = placement.Replica
	Override   = placement.Override
)

const (
	joining = placement.Joining
	full    = placement.Full
)

// Follow is the followed primary. The nodes either log in to it by Conninfo, or get its WAL from Sender, or follow none.
type Follow struct {
	Epoch            uint64 // increases with every change
	Conninfo         string // may hold a password
	Sender           string `json:",omitempty"` // the directory of "everpage primary" whose mount sends the WAL
	Primary          string // server and role, for display
	SystemIdentifier uint64
	Major            pg.Major
	WALSegmentSize   uint32
	Importer         string // ID of the node that takes the pending base backup
	Hole             string
	// Deferred lasts until a server is attached.
	Deferred *DeferredPrimary `json:",omitempty"`
	// Kind remains after a detach.
	Kind pg.ServerKind `json:",omitempty"`
	// Several is set once the cluster has had more than one history. Later histories record their own System.
	Several bool `json:",omitempty"`
	// Timeline is the server's timeline at the start of a new history. Hosts in Conninfo on older timelines are
	// skipped.
	Timeline pg.TimelineID `json:",omitempty"`
	// Successor is the host and port that the pending take-over has advertised, if any.
	Successor string `json:",omitempty"`
}

// HasPrimary reports whether the source gets new WAL in either way.
func (f Follow) HasPrimary() bool { return f.Conninfo != "" || f.Sender != "" }

// Branch is a lineage: one numbered line of history.
type Branch struct {
	Number   uint32
	Parent   uint32 // 0: it began with an import
	Fork     pg.LSN
	Timeline pg.TimelineID
	History  []byte // the .history file of Timeline
	Start    pg.LSN
	Imported bool
	Importer string // node id
	Hole     string `json:",omitempty"` // why it ended, if another history has replaced it as main
	Begin    pg.LSN `json:",omitempty"` // start of the timeline's WAL, if there is a gap after Fork
	// System identifies the system whose history begins with this lineage; nil means the followed one.
	System *System `json:",omitempty"`
	// Dropped is 0 for a live lineage, and otherwise 1 plus the hours of leader uptime since its deletion.
	Dropped int `json:",omitempty"`
	// ExpiredTimelines are those of its descendants that have expired and were removed. Their archived WAL returns if the
	// object store is set back.
	ExpiredTimelines []pg.TimelineID `json:",omitempty"`
}

// Restored records a data directory restored from a lineage. If its server replaces the primary, it continues on this
// timeline.
type Restored struct {
	Timeline pg.TimelineID
	Branch   uint32
	Fork     pg.LSN
	Begin    pg.LSN `json:",omitempty"`
	Lease    uint64 `json:",omitempty"`
	Changed  bool   `json:",omitempty"`
	Purpose  string `json:",omitempty"`
}

// System identifies the PostgreSQL system of a history.
type System = command.System

// LeftSlot is a replication slot that still has to be dropped: until then its server keeps WAL for it.
type LeftSlot struct {
	Slot     string
	Conninfo string
	Primary  string
	// Former marks a slot of a cluster that this one replaced, whose nodes may still be running.
	Former bool `json:",omitempty"`
}

// Manifest is the newest manifest of a shard's backup.
type Manifest struct {
	Branch uint32
	Shard  placement.Shard
	Name   string
	LSN    pg.LSN // end of the shard's backup
	Epoch  uint64 // of the shard, when it was written
}

// Horizon holds the planned and applied start of a lineage's retained history.
type Horizon struct {
	Branch  uint32
	Planned pg.LSN
	Applied pg.LSN
	Expired bool `json:",omitempty"` // the lineage has ended, and only its pins are retained
}

// Lease protects an LSN from garbage collection until it is released or the leader expires it.
type Lease struct {
	Number  uint64
	Branch  uint32
	LSN     pg.LSN
	Seconds uint32
	Renewed uint64 // index of the command that made or renewed it
	Holder  string `json:",omitempty"` // description of the holder, for display

	Moment    bool   `json:",omitempty"` // it needs its LSN only, so the horizon passes it
	Owner     string `json:",omitempty"` // who may release it besides administrators; empty if unknown
	ExpiresUS int64  `json:",omitempty"` // µs since 1970, for display only; 0 if unknown
	Kept      bool   `json:",omitempty"` // it holds the pages of a clone that has data of its own

	Mount Mount `json:",omitzero"` // with it, 0 Seconds mean that the lease never expires
}

// Node finds a member by id.
func (s *State) Node(id string) *Node {
	for i := range s.Nodes {
		if s.Nodes[i].ID == id {
			return &s.Nodes[i]
		}
	}
	return nil
}

// NodeNamed finds a member by name.
func (s *State) NodeNamed(name string) *Node {
	i, ok := slices.BinarySearchFunc(s.Nodes, name, func(n Node, name string) int { return strings.Compare(n.Name, name) })
	if !ok {
		return nil
	}
	return &s.Nodes[i]
}

// Branch finds a lineage by number, including that of a branch; 0 is main.
func (s *State) Branch(number uint32) *Branch {
	if number == 0 {
		number = s.Main
	}
	for i := range s.Branches {
		if s.Branches[i].Number == number {
			return &s.Branches[i]
		}
	}
	if b := s.Named.Number(number); b != nil {
		return &Branch{Number: number, Parent: b.Parent, Fork: b.Fork, Timeline: b.Timeline, History: b.History, Imported: true}
	}
	return nil
}

// WantReplicas returns how many replicas each shard is to have now.
func (s *State) WantReplicas() int {
	active := 0
	for _, n := range s.Nodes {
		if n.State == command.Active {
			active++
		}
	}
	want := cmp.Or(s.Replicas, MaxReplicas)
	return max(1, min(want, active))
}

// Horizon returns the planned and applied horizon of a lineage.
func (s *State) Horizon(branch uint32) Horizon {
	for _, h := range s.Horizons {
		if h.Branch == branch {
			return h
		}
	}
	return Horizon{Branch: branch}
}

// Manifest returns the newest manifest of a shard.
func (s *State) Manifest(branch uint32, shard placement.Shard) (Manifest, bool) {
	for _, m := range s.Manifests {
		if m.Branch == branch && m.Shard == shard {
			return m, true
		}
	}
	return Manifest{}, false
}

// ClientMap returns the shard map for clients, which has only complete replicas. It is nil before the cluster is
// created.
func (s *State) ClientMap() *placement.Map {
	if len(s.Map) == 0 {
		return nil
	}
	m := &placement.Map{Epoch: s.MapEpoch, SegmentBlocks: s.SegmentBlocks, Replicas: make([][]int, len(s.Map))}
	number := map[string]int{}
	for i, n := range s.Nodes {
		m.Nodes = append(m.Nodes, placement.Node{Name: n.Name, Address: n.PageAddress, Zone: n.Zone})
		number[n.ID] = i
	}
	for _, n := range s.Whole().Nodes {
		if _, hosts := number[n.ID]; !hosts {
			m.Others = append(m.Others, n.PageAddress)
		}
	}
	serving := func(a Assignment) (out []int) {
		for _, id := range a.Serving() {
			if n, ok := number[id]; ok {
				out = append(out, n)
			}
		}
		return out
	}
	for shard, a := range s.Map {
		m.Replicas[shard] = serving(a)
	}
	for _, o := range s.Chunks {
		m.Chunks = append(m.Chunks, placement.ChunkReplicas{Chunk: o.Chunk, Replicas: serving(o.Assignment)})
	}
	return m
}

// Owned lists the shards of which the node keeps a replica, full or joining.
func (s *State) Owned(node string) []placement.Shard {
	var out []placement.Shard
	for shard, a := range s.Map {
		if a.Replica(node) != nil {
			out = append(out, placement.Shard(shard))
		}
	}
	return out
}

// OwnedChunks lists the chunks with replicas of their own of which the node keeps one, full or joining.
func (s *State) OwnedChunks(node string) []Override {
	var out []Override
	for _, o := range s.Chunks {
		if o.Replica(node) != nil {
			out = append(out, o)
		}
	}
	return out
}

// ChunkPlace returns the chunk's own place if it has dedicated replicas, and otherwise its shard's.
func (s *State) ChunkPlace(c placement.Chunk) placement.Place {
	p := placement.Place{Shard: placement.ShardOf(c, uint32(len(s.Map)))}
	if s.Layout().Override(c) != nil {
		p.Chunk = c
	}
	return p
}
