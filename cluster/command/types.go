package command

import (
	"reflect"
	"time"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// The kinds. Never give a number twice.
const (
	kindMakeCluster Kind = iota + 1
	kindPutNode
	kindSetNodeState
	kindRemoveNode
	kindSetReplicas
	kindAttach
	kindDetach
	kindTakeImport
	kindSetBranch
	kindDropBranches
	kindReserveTimeline
	kindAddReplica
	kindReplicaReady
	kindDropReplica
	kindOrderReplicas
	kindSetManifest
	kindSetRetention
	kindPlanHorizon
	kindApplyHorizon
	kindLease
	kindEndLeases
	kindForgetSlot
	kindSync
	kindReportChunks
	kindSetHole
	kindLoseReplica
	kindSetStore
	kindCancelRemoval
	kindSplitChunk
	kindUnsplitChunk
	kindForkBranch
	kindCollectObjects
	kindBeginHistory
	kindDropHistory
	kindAgeDropped
	kindKeepFiles
	kindRequireTLS
	kindKeepSecrets
	kindPutToken
	kindUseToken
	kindPutCertificate
	kindRevokeCertificate
	kindSealConninfo
	kindKeepProof
	kindRaiseFormat
	kindAddPoint
	kindRemovePoint
	kindAddSource
	kindRemoveSource
	kindForgetSource
	kindInSource
	kindSetHost
	kindRemoveHost
	kindSetLead
	kindSetStandbys
	kindSetSize
	kindPutNamedBranch
	kindDropNamedBranch
	kindStartEpoch
	kindFenceEpoch
	kindEndEpoch
	kindOpenNamedBranch
	kindReleaseWAL
	kindSetBranchBackup
	kindRecordSlots
	kindReleaseSlots
)

// known are all commands, once each.
var known = []Command{
	&MakeCluster{}, &PutNode{}, &SetNodeState{}, &RemoveNode{}, &SetReplicas{}, &Attach{}, &Detach{}, &TakeImport{}, &SetBranch{}, &DropBranches{}, &ReserveTimeline{},
	&AddReplica{}, &ReplicaReady{}, &DropReplica{}, &OrderReplicas{}, &SetManifest{}, &SetRetention{}, &PlanHorizon{}, &ApplyHorizon{}, &Lease{}, &EndLeases{},
	&ForgetSlot{}, &Sync{}, &SetHole{}, &LoseReplica{}, &SetStore{}, &CancelRemoval{}, &SplitChunk{}, &UnsplitChunk{}, &ForkBranch{},
	&ReportChunks{}, &CollectObjects{}, &BeginHistory{}, &DropHistory{}, &AgeDropped{}, &KeepFiles{},
	&RequireTLS{}, &KeepSecrets{}, &PutToken{}, &UseToken{}, &PutCertificate{}, &RevokeCertificate{}, &SealConninfo{}, &KeepProof{}, &RaiseFormat{},
	&AddPoint{}, &RemovePoint{}, &AddSource{}, &RemoveSource{}, &ForgetSource{}, &InSource{},
	&SetHost{}, &RemoveHost{}, &SetLead{}, &SetStandbys{}, &SetSize{},
	&PutNamedBranch{}, &DropNamedBranch{}, &StartEpoch{}, &FenceEpoch{}, &EndEpoch{}, &OpenNamedBranch{}, &ReleaseWAL{}, &SetBranchBackup{},
	&RecordSlots{}, &ReleaseSlots{},
}

// types are the known commands by kind.
var types = func() map[Kind]reflect.Type {
	m := map[Kind]reflect.Type{}
	for _, c := range known {
		m[c.kind()] = reflect.TypeOf(c).Elem()
	}
	return m
}()

// MakeCluster is the first command of every cluster.
type MakeCluster struct {
	ID            string
	Name          string
	Format        uint32
	Shards        uint32
	SegmentBlocks uint32
	Replicas      int // 0: as many as there are nodes, at most 3
	// RequireTLS and Digest are as in the commands of these names.
	RequireTLS bool   `json:",omitempty"`
	Digest     string `json:",omitempty"`
}

// PutNode adds a node, or says where a known one is now.
type PutNode struct {
	ID, Name, Zone             string
	PageAddress, RaftAddress   string
	GossipAddress              string
	Format                     uint32
	ReplacesDeadNodeOfSameName bool // its id is gone for good: its replicas are lost
	// Secrets is the version of the secrets that it has; 0: none, and it takes no TLS. Nodes of older releases don't know this field.
	Secrets uint64 `json:",omitempty"`
}

// NodeState is what the cluster wants of a node.
type NodeState string

// The states of a node.
const (
	Active   NodeState = "active"
	Draining NodeState = "draining" // its shards go elsewhere
)

// SetNodeState drains a node, or takes that back.
type SetNodeState struct {
	ID    string
	State NodeState
}

// RemoveNode takes a node out of the cluster for good. Its replicas are lost.
type RemoveNode struct {
	ID string
	// Force removes a node that still has the only full replica of a shard.
	Force bool
	Slot  string // that the node has on the followed primary, to be dropped
}

// SetReplicas says how many replicas each shard is to have. 0: as many as there are nodes, at most 3.
type SetReplicas struct{ Replicas int }

// Attach says which primary to follow.
type Attach struct {
	Conninfo         string
	Primary          string // where and as whom, for people
	SystemIdentifier uint64
	Major            pg.Major
	WALSegmentSize   uint32
	Importer         string   // node id that takes the base backup, if one is needed
	Slots            []string // that the nodes have or make there: those of them that were left are in use again
	// Former are slots there of a cluster that this one took the place of, and that nobody uses any more.
	Former []string `json:",omitempty"`
}

// System says whose history it is, and where its WAL is kept.
type System struct {
	SystemIdentifier uint64
	Major            pg.Major
	WALSegmentSize   uint32
	// Place tells the WAL of several histories apart, in spools and in the object store: LSNs and timelines may be the same. 0: that of a cluster's first history.
	Place uint32 `json:",omitempty"`
}

// BeginHistory has a new history begin with a base backup, beside those that there are. What main is now stays readable, and main until that is complete.
// Without an importer the history goes on that the server had before.
type BeginHistory struct {
	Attach
	Timeline pg.TimelineID // of the server: older ones that the conninfo names are passed over
	Reason   string        // why main goes no further
	Epoch    uint64        // of what is followed, as whoever proposes it knows
}

// DropHistory marks a branch as deleted, with all that forked off it, or takes that back.
type DropHistory struct {
	Branch uint32
	Undo   bool `json:",omitempty"`
}

// AgeDropped says that a leader has run for another hour. What was marked as deleted for more than DroppedHours of these is forgotten.
type AgeDropped struct{}

// RaiseFormat gives the cluster a newer format, which all members must know. No node of an older release can be a member afterwards.
type RaiseFormat struct{ Format uint32 }

// KeepFiles says which configuration files a server has from an LSN on. Those that are as they were before are left out.
type KeepFiles struct{ FilesVersion }

// RequireTLS says whether nodes refuse connections without TLS.
type RequireTLS struct{ Required bool }

// KeepSecrets says which secrets the nodes are to have. The secrets themselves go from node to node.
type KeepSecrets struct {
	Version uint64
	Digest  string
}

// PutToken lets nodes in that have the token.
type PutToken struct {
	Hash    string // of the token
	Expires int64  // seconds since 1970
	Nodes   int    // how many
}

// UseToken lets a node in by a token. The same node may say it again.
type UseToken struct {
	Hash string
	By   string // what the new node calls itself while it joins
	Now  int64  // seconds since 1970, by the clock of the node that was asked
}

// PutCertificate remembers a certificate, so that it can be listed and revoked.
type PutCertificate struct {
	Certificate
	Now int64 // seconds since 1970, by the clock of the node that made it
}

// Certificate is one that was given to a client.
type Certificate struct {
	Serial  string
	Name    string
	Role    string
	Expires int64 // seconds since 1970
	Revoked bool  `json:",omitempty"`
	// Sources repeats the limit in the certificate, separated by spaces. A limit raises the cluster to fsm.SourcesFormat.
	Sources string `json:",omitempty"`
	Quota   int    `json:",omitempty"` // of a developer's branches
}

// RevokeCertificate revokes the certificate with a serial, or all with a name.
type RevokeCertificate struct{ Serial, Name string }

// SealConninfo puts the encrypted conninfo in the place of the same in clear text.
type SealConninfo struct {
	Conninfo string
	Epoch    uint64 // of what is followed
}

// KeepProof remembers whether a server was started as of some moment, and found right.
type KeepProof struct{ Proof }

// Proof is one attempt to get a moment back.
type Proof struct {
	Began     int64 // µs since 1970, by the clock of whoever tried
	Branch    uint32
	LSN       pg.LSN
	Took      time.Duration
	Relations uint64 // that were checked
	Bytes     uint64 // of them
	By        string
	Failure   string `json:",omitempty"` // what was wrong; empty: nothing
}

// FilesVersion is one version of a branch's configuration files.
type FilesVersion struct {
	Branch uint32
	LSN    pg.LSN
	Files  []File `json:",omitempty"`
	// Partly says that the server told its settings only, and not what else is in the files.
	Partly bool `json:",omitempty"`
	// Since is set where versions between there and LSN were given up for want of room.
	Since pg.LSN `json:",omitempty"`
}

// File is a configuration file. Paths are bytes: they may be in any encoding.
type File struct {
	Path    []byte // below the data directory
	Mode    uint32 `json:",omitempty"`
	Content []byte `json:",omitempty"` // gzip
	Gone    bool   `json:",omitempty"` // it was removed
}

// DroppedHours is how long a deletion can be undone.
const DroppedHours = 24

// Detach ends following. The slots that nodes have there are to be dropped.
type Detach struct{ Slots []string }

// TakeImport gives the import to another node, whose predecessor is gone or lost it. Everything imported so far is void.
type TakeImport struct {
	Importer string
	From     string // the importer until now
}

// SetBranch makes a branch or changes it. All but Number, Parent and Fork may change later. An import that was not completed vanishes with the next one.
type SetBranch struct {
	Number   uint32 // 0: the next one
	Parent   uint32
	Fork     pg.LSN
	Timeline pg.TimelineID
	History  []byte // the .history file of Timeline; empty for 1
	Start    pg.LSN // of its base backup; 0: it has a parent
	Imported bool   // the base backup is complete
	Importer string // node id; must be the one that the state names
	Main     bool   // main is this branch from now on
	// NextTimeline is at least the next timeline id to give out, where a cluster is recovered.
	NextTimeline pg.TimelineID
	Begin        pg.LSN `json:",omitempty"` // where the timeline's WAL begins, if that is behind Fork
	// System is whose history begins with the branch, where a cluster with several histories is recovered.
	System *System `json:",omitempty"`
	// NextBranch is at least the next branch number to give out, where a cluster is recovered. The numbers of sources
	// interleave, so Number may then be any lower one that no source has.
	NextBranch uint32 `json:",omitempty"`
}

// ForkBranch makes the branch of a timeline that the primary went over to, and lets main be it. The result is its number. Every node that sees the switch says
// so: the first one makes the branch. With the parent's own timeline WAL is read again from Fork on.
type ForkBranch struct {
	Parent   uint32 // main until now
	Fork     pg.LSN // where the parent's timeline was left
	Timeline pg.TimelineID
	History  []byte // the .history file of Timeline
}

// DropBranches forgets all history: the data of every branch and what was followed. Timeline ids given out stay so.
type DropBranches struct{}

// SetHole says that history has a hole which only a new import mends.
//
// With an Importer that node takes the new base backup at once. What main is now stays readable, and main until the import is complete.
type SetHole struct {
	Hole     string
	Branch   uint32 // main, as whoever proposes it knows
	Importer string
}

// ReserveTimeline gives out a timeline id that was never given before. The result is the id. Where it is for a restored copy of a branch it says where that begins:
// its server may be followed one day.
type ReserveTimeline struct {
	Branch  uint32 `json:",omitempty"`
	Fork    pg.LSN `json:",omitempty"` // where it leaves the branch's timeline
	Begin   pg.LSN `json:",omitempty"` // where its WAL begins; 0: at Fork
	Seconds uint32 `json:",omitempty"` // of a lease of Fork, which ends once the timeline is followed; 0: none
	Changed bool   `json:",omitempty"` // its pages are not those of the branch: only a base backup can follow it
	// Reclaim lets a restore in place take a number that an older release gave to a clone, and keeps its record in
	// preference to those of other copies. Only nodes of fsm.TimelineFormat know it.
	Reclaim bool `json:",omitempty"`
}

// Of is the shard that a command is about, or one chunk that has replicas of its own.
type Of struct {
	Shard placement.Shard
	Chunk *placement.Chunk `json:",omitempty"`
}

// Place is the same in the words of package placement.
func (o Of) Place() placement.Place {
	p := placement.Place{Shard: o.Shard}
	if o.Chunk != nil {
		p.Chunk = *o.Chunk
	}
	return p
}

// OfPlace is the opposite of Place.
func OfPlace(p placement.Place) Of {
	o := Of{Shard: p.Shard}
	if p.Chunk != (placement.Chunk{}) {
		o.Chunk = &p.Chunk
	}
	return o
}

// AddReplica has a node take up a shard or chunk.
type AddReplica struct {
	Of
	Node  string
	Epoch uint64 // of the place, as the planner saw it; 0 fits any, here and below
	// Replaces leaves when this one is full; empty: none.
	Replaces string
}

// ReplicaReady says that a joining replica has all.
type ReplicaReady struct {
	Of
	Node  string
	Since uint64 // the place's epoch with which the replica was added
}

// DropReplica takes a shard or chunk from a node.
type DropReplica struct {
	Of
	Node  string
	Epoch uint64
}

// CancelRemoval has a replica stay that was to leave.
type CancelRemoval struct {
	Of
	Node  string
	Epoch uint64
}

// LoseReplica says that a node no longer has what it had: its disk was replaced or damaged. It is joining again.
type LoseReplica struct {
	Of
	Node string
}

// OrderReplicas puts a full replica first.
type OrderReplicas struct {
	Of
	First string
	Epoch uint64
}

// SplitChunk gives a chunk replicas of its own, at first those of its shard.
type SplitChunk struct {
	Chunk  placement.Chunk
	Epoch  uint64 // of its shard
	Pinned bool   // somebody asked for it: it is not taken back because the chunk has cooled down
}

// UnsplitChunk gives a chunk back to its shard.
type UnsplitChunk struct {
	Chunk placement.Chunk
	Epoch uint64 // of the chunk
}

// SetManifest names the manifest of a shard's backup. It is refused unless Old is the one until now and the shard has Epoch.
type SetManifest struct {
	Branch   uint32
	Shard    placement.Shard // shards and above: the small classes
	Epoch    uint64
	Old, New string
	LSN      pg.LSN // up to which the store has the shard
	// OldestUS is when the first of the objects that New needs and Old doesn't was written, in µs since 1970 by the store's clock; 0: there is none. It is refused
	// where CollectObjects said that objects of that age go.
	OldestUS int64 `json:",omitempty"`
}

// CollectObjects announces that objects which were written to the store before then, by its clock, are deleted unless a manifest that is current now needs them.
type CollectObjects struct{ BeforeUS int64 }

// SetRetention sets how long history is kept, or how many bytes of WAL it spans: one of the two. Both 0: for ever. Horizons that are planned and not yet final
// are withdrawn, and the daily and monthly points that Keep has no room for are removed.
type SetRetention struct {
	Retention time.Duration
	Bytes     uint64

	// Only a cluster of fsm.PointsFormat knows the rest.
	Keep       Keep       `json:",omitzero"`
	Changes    KeepFields `json:",omitempty"` // the fields of Keep that are set; the others keep their values
	SameWindow bool       `json:",omitempty"` // Retention and Bytes keep their values
}

// String is the retention in the words that everpage retention set takes.
func (c *SetRetention) String() string {
	switch {
	case c.Retention != 0:
		return durationText(c.Retention) + c.Keep.flags()
	case c.Bytes == 0:
		return "forever" + c.Keep.flags()
	}
	return pg.FormatSize(c.Bytes) + " of WAL" + c.Keep.flags()
}

// PlanHorizon announces that LSNs below are about to be no longer answered; leases below are refused from then on.
type PlanHorizon struct {
	Branch uint32
	LSN    pg.LSN
	// For is the retention that the LSN was worked out for, nil: none. The plan is refused where another one has been set since.
	For *SetRetention `json:",omitempty"`
}

// ApplyHorizon makes a planned horizon final. Leases hold it back, except those of one moment.
type ApplyHorizon struct {
	Branch uint32
	LSN    pg.LSN
}

// Lease pins an LSN. The result is the lease's number.
type Lease struct {
	Branch  uint32
	LSN     pg.LSN
	Seconds uint32
	Renew   uint64 // the lease to extend; 0: a new one
	Holder  string `json:",omitempty"` // for people

	// Only nodes of fsm.LeaseFormat know the rest.
	Number    uint64 `json:",omitempty"` // of one that a recovery brings back; 0: the next
	Moment    bool   `json:",omitempty"` // it needs its LSN only. A renewal can set this, but never takes it back
	Owner     string `json:",omitempty"` // of a new one
	ExpiresUS int64  `json:",omitempty"` // µs since 1970 by the proposer's clock, for people
}

// EndLeases ends leases that the leader found expired, or that were given back.
type EndLeases struct {
	Leases []uint64
	Before uint64 // spares leases that were made or renewed at or behind this index; 0: none
}

// ForgetSlot says that a slot that was left on a primary is gone.
type ForgetSlot struct{ Slot string }

// Sync changes nothing: whoever sees it applied sees all that was agreed before it was proposed.
type Sync struct{}

// ReportChunks tells what the owners of chunks have seen of them: reports as package catalog packs them, sorted, each chunk once.
type ReportChunks struct{ Reports []byte }

// SetStore is not proposed any more, and changes nothing. Its kind keeps its number, and a log that has one can be read.
type SetStore struct{ URL string }

func (*MakeCluster) kind() Kind       { return kindMakeCluster }
func (*PutNode) kind() Kind           { return kindPutNode }
func (*SetNodeState) kind() Kind      { return kindSetNodeState }
func (*RemoveNode) kind() Kind        { return kindRemoveNode }
func (*SetReplicas) kind() Kind       { return kindSetReplicas }
func (*Attach) kind() Kind            { return kindAttach }
func (*Detach) kind() Kind            { return kindDetach }
func (*TakeImport) kind() Kind        { return kindTakeImport }
func (*SetBranch) kind() Kind         { return kindSetBranch }
func (*DropBranches) kind() Kind      { return kindDropBranches }
func (*ReserveTimeline) kind() Kind   { return kindReserveTimeline }
func (*AddReplica) kind() Kind        { return kindAddReplica }
func (*ReplicaReady) kind() Kind      { return kindReplicaReady }
func (*DropReplica) kind() Kind       { return kindDropReplica }
func (*OrderReplicas) kind() Kind     { return kindOrderReplicas }
func (*SetManifest) kind() Kind       { return kindSetManifest }
func (*SetRetention) kind() Kind      { return kindSetRetention }
func (*PlanHorizon) kind() Kind       { return kindPlanHorizon }
func (*ApplyHorizon) kind() Kind      { return kindApplyHorizon }
func (*Lease) kind() Kind             { return kindLease }
func (*EndLeases) kind() Kind         { return kindEndLeases }
func (*ForgetSlot) kind() Kind        { return kindForgetSlot }
func (*Sync) kind() Kind              { return kindSync }
func (*SetHole) kind() Kind           { return kindSetHole }
func (*LoseReplica) kind() Kind       { return kindLoseReplica }
func (*SetStore) kind() Kind          { return kindSetStore }
func (*CancelRemoval) kind() Kind     { return kindCancelRemoval }
func (*SplitChunk) kind() Kind        { return kindSplitChunk }
func (*UnsplitChunk) kind() Kind      { return kindUnsplitChunk }
func (*ForkBranch) kind() Kind        { return kindForkBranch }
func (*ReportChunks) kind() Kind      { return kindReportChunks }
func (*CollectObjects) kind() Kind    { return kindCollectObjects }
func (*BeginHistory) kind() Kind      { return kindBeginHistory }
func (*DropHistory) kind() Kind       { return kindDropHistory }
func (*AgeDropped) kind() Kind        { return kindAgeDropped }
func (*RaiseFormat) kind() Kind       { return kindRaiseFormat }
func (*KeepFiles) kind() Kind         { return kindKeepFiles }
func (*RequireTLS) kind() Kind        { return kindRequireTLS }
func (*KeepSecrets) kind() Kind       { return kindKeepSecrets }
func (*PutToken) kind() Kind          { return kindPutToken }
func (*UseToken) kind() Kind          { return kindUseToken }
func (*PutCertificate) kind() Kind    { return kindPutCertificate }
func (*RevokeCertificate) kind() Kind { return kindRevokeCertificate }
func (*SealConninfo) kind() Kind      { return kindSealConninfo }
func (*KeepProof) kind() Kind         { return kindKeepProof }
