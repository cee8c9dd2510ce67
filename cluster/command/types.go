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
	kindRecordRoots
	kindExpireLineage
	kindForgetLineage
	kindPutMount
	kindSetMountBackup
	kindAgeMounts
	kindStartRefresh
	kindFinishRefresh
	kindFailRefresh
	kindSetStoreMark
	kindRecordCopy
	kindAcceptBranchLoss
	kindBeginTakeOver
	kindRevokeTakeOver
	kindRecoverTakeOvers
	kindHoldLock
	kindReleaseLock
	kindPutSpare
	kindChangeQuorum
	kindSettleQuorum
	kindSetHandOver
	kindSetOrder
	kindReleaseDirectories
	kindRecoverPrimary
	kindReportMachine
	kindConfirmRecovery
	kindAdvanceRecovery
	kindPutKeptFiles
	kindSuspendFailover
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
	&RecordSlots{}, &ReleaseSlots{}, &RecordRoots{},
	&ExpireLineage{}, &ForgetLineage{}, &PutMount{}, &SetMountBackup{}, &AgeMounts{},
	&StartRefresh{}, &FinishRefresh{}, &FailRefresh{}, &SetStoreMark{}, &RecordCopy{}, &AcceptBranchLoss{},
	&BeginTakeOver{}, &RevokeTakeOver{}, &RecoverTakeOvers{},
	&HoldLock{}, &ReleaseLock{}, &PutSpare{}, &ChangeQuorum{}, &SettleQuorum{}, &SetHandOver{}, &SetOrder{},
	&ReleaseDirectories{}, &RecoverPrimary{}, &ReportMachine{}, &ConfirmRecovery{}, &AdvanceRecovery{}, &PutKeptFiles{}, &SuspendFailover{},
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
	Replicas      int // 0: one per node, at most 3
	// RequireTLS and Digest are as in the commands of these names.
	RequireTLS bool   `json:",omitempty"`
	Digest     string `json:",omitempty"`
}

// PutNode adds a node, or updates the addresses of an existing one.
type PutNode struct {
	ID, Name, Zone             string
	PageAddress, RaftAddress   string
	GossipAddress              string
	Format                     uint32
	ReplacesDeadNodeOfSameName bool // the old node's ID is removed, and its replicas are lost
	// Secrets is the version of the node's secrets; 0 means that it has none and accepts no TLS. Older releases do not
	// know this field.
	Secrets uint64 `json:",omitempty"`
}

// NodeState is the desired state of a node.
type NodeState string

// The states of a node.
const (
	Active   NodeState = "active"
	Draining NodeState = "draining" // its shards are moving to other nodes
)

// SetNodeState drains a node, or undoes that.
type SetNodeState struct {
	ID    string
	State NodeState
}

// RemoveNode permanently removes a node. Its replicas are lost.
type RemoveNode struct {
	ID string
	// Force removes a node that still has the only full replica of a shard.
	Force bool
	Slot  string // the node's slot on the primary, to be dropped
	// NextEpoch, unless it is 0, must be one more than fsm.Membership.Epoch. It requires fsm.OperationsFormat.
	NextEpoch uint64 `json:",omitempty"`
}

// SetReplicas sets the number of replicas per shard. 0 means one per node, at most 3.
type SetReplicas struct {
	Replicas int
	// Recovered allows more replicas than there are nodes yet. It requires fsm.TakeOverFormat.
	Recovered bool `json:",omitempty"`
}

// Attach sets the primary to follow.
type Attach struct {
	Conninfo         string
	Primary          string // server and role, for display
	SystemIdentifier uint64
	Major            pg.Major
	WALSegmentSize   uint32
	Importer         string   // node id that takes the base backup, if one is needed
	Slots            []string // the nodes' slots on the primary; cancels any pending drop of them
	// Former lists the unused slots of a cluster that this one replaced.
	Former []string `json:",omitempty"`
	// Deferred only records the server as an fsm.DeferredPrimary. It requires fsm.TakeOverFormat.
	Deferred bool `json:",omitempty"`
	// Any Kind but a primary raises the cluster to fsm.KindFormat.
	Kind pg.ServerKind `json:",omitempty"`
	// Replaces must be fsm.Follow.Sender, whose WAL the nodes refuse from then on.
	Replaces string `json:",omitempty"`
	// Tenure is set for a seed, which is attached only while its creator has the primary lock.
	Tenure string `json:",omitempty"`
}

// System identifies the PostgreSQL system of a history and the location of its WAL.
type System struct {
	SystemIdentifier uint64
	Major            pg.Major
	WALSegmentSize   uint32
	// Place distinguishes the WAL of several histories in spools and the object store, since their LSNs and timelines
	// may coincide. It is 0 for a cluster's first history.
	Place uint32 `json:",omitempty"`
}

// BeginHistory starts an additional history with a base backup. The current main stays readable, and remains main until
// the import completes. Without an importer, the server's earlier history is resumed.
type BeginHistory struct {
	Attach
	Timeline pg.TimelineID // the server's timeline; hosts on older ones are skipped
	Reason   string        // why main cannot continue
	Epoch    uint64        // Follow.Epoch as seen by the proposer

	Succession Succession `json:",omitzero"`
}

// DropHistory marks a lineage and its descendants as deleted, or undoes that.
type DropHistory struct {
	Branch uint32
	Undo   bool `json:",omitempty"`
	Force  bool `json:",omitempty"` // even if a mount loses its pages; requires fsm.OperationsFormat
}

// AgeDropped records another hour of leader uptime. Deletions become final after more than DroppedHours such hours.
type AgeDropped struct{}

// RaiseFormat gives the cluster a newer format, which all members must know. No node of an older release can be a
// member afterwards.
type RaiseFormat struct{ Format uint32 }

// KeepFiles records a server's configuration files as of an LSN. Unchanged files are omitted.
type KeepFiles struct{ FilesVersion }

// RequireTLS sets whether nodes refuse connections without TLS.
type RequireTLS struct{ Required bool }

// KeepSecrets sets the version of the secrets that all nodes must have. The secrets themselves are transferred directly
// between nodes.
type KeepSecrets struct {
	Version uint64
	Digest  string
}

// PutToken registers a join token.
type PutToken struct {
	Hash    string // of the token
	Expires int64  // seconds since 1970
	Nodes   int    // number of nodes it admits
}

// UseToken redeems a join token. It is idempotent for the same node.
type UseToken struct {
	Hash string
	By   string // identifies the joining node
	Now  int64  // seconds since 1970, by the clock of the responding node
}

// PutCertificate records a certificate, so that it can be listed and revoked.
type PutCertificate struct {
	Certificate
	Now int64 // seconds since 1970, by the clock of the node that made it
}

// Certificate describes a certificate issued to a client.
type Certificate struct {
	Serial  string
	Name    string
	Role    string
	Expires int64 // seconds since 1970
	Revoked bool  `json:",omitempty"`
	// Sources repeats the limit in the certificate, separated by spaces. A limit raises the cluster to
	// fsm.SourcesFormat.
	Sources string `json:",omitempty"`
	Quota   int    `json:",omitempty"` // of a developer's branches
	// Authority is the fingerprint of the newest one that a token trusts. It requires fsm.SenderFormat.
	Authority string `json:",omitempty"`
}

// RevokeCertificate revokes the certificate with a serial, or all with a name.
type RevokeCertificate struct {
	Serial, Name string
	// CloseAt, unless 0, closes the branches of the developers who are left without a certificate that is valid at this
	// Unix time. It requires fsm.RestoreFormat.
	CloseAt int64 `json:",omitempty"`
}

// SealConninfo replaces the conninfo with another for the same server: its encrypted form, or one with a new password.
type SealConninfo struct {
	Conninfo string
	Epoch    uint64 // Follow.Epoch as seen by the proposer
}

// KeepProof records a Proof.
type KeepProof struct{ Proof }

// Proof is the result of starting and checking a server at a point in history.
type Proof struct {
	Began     int64 // µs since 1970, by the reporting client's clock
	Branch    uint32
	LSN       pg.LSN
	Took      time.Duration
	Relations uint64 // number of relations checked
	Bytes     uint64 // their total size
	By        string
	Failure   string `json:",omitempty"` // empty on success
}

// FilesVersion is one version of a lineage's configuration files.
type FilesVersion struct {
	Branch uint32
	LSN    pg.LSN
	Files  []File `json:",omitempty"`
	// Partly indicates that only the server's settings are known, not the full files.
	Partly bool `json:",omitempty"`
	// Since is set if the versions between it and LSN were discarded to save space.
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

// Detach stops following the primary, and schedules the nodes' slots there to be dropped.
type Detach struct {
	Slots  []string
	Tenure string `json:",omitempty"` // as in Attach
}

// TakeImport reassigns the import after the importer has failed or lost its data. The partial import is discarded.
type TakeImport struct {
	Importer string
	From     string // the previous importer
}

// SetBranch creates or updates a lineage. Number, Parent and Fork are immutable. An incomplete import is discarded when
// the next one starts.
type SetBranch struct {
	Number   uint32 // 0: the next one
	Parent   uint32
	Fork     pg.LSN
	Timeline pg.TimelineID
	History  []byte // the .history file of Timeline; empty for 1
	Start    pg.LSN // of its base backup; 0: it has a parent
	Imported bool   // the base backup is complete
	Importer string // node id; must be the one that the state names
	Main     bool   // make this lineage main
	// NextTimeline is, during recovery, a lower bound for the next timeline ID to allocate.
	NextTimeline pg.TimelineID
	Begin        pg.LSN `json:",omitempty"` // start of the timeline's WAL, if after Fork
	// System identifies the system whose history begins with this lineage, when a cluster with several histories is
	// recovered.
	System *System `json:",omitempty"`
	// NextBranch is, during recovery, a lower bound for the next lineage number to allocate. The numbers of different
	// sources interleave, so Number may then be any lower one that no source uses.
	NextBranch uint32 `json:",omitempty"`
	// ExpiredTimelines restores, during recovery, that field of a new lineage. It requires fsm.OperationsFormat.
	ExpiredTimelines []pg.TimelineID `json:",omitempty"`
	// Kind is, during recovery, the kind of the server that was followed last.
	Kind pg.ServerKind `json:",omitempty"`
}

// ForkBranch creates a lineage for the timeline to which the primary switched, and makes it main. The result is its
// number. Every node that sees the switch proposes it, and the first proposal creates the lineage. If Timeline is the
// parent's own, WAL is ingested again from Fork.
type ForkBranch struct {
	Parent   uint32 // the previous main
	Fork     pg.LSN // where the parent's timeline was left
	Timeline pg.TimelineID
	History  []byte // the .history file of Timeline

	Succession Succession  `json:",omitzero"`
	Server     MovedServer `json:",omitzero"`
}

// DropBranches discards all lineages and the record of the followed primary. Allocated timeline IDs stay reserved.
type DropBranches struct{}

// SetHole records a gap in the WAL that only a new import can bridge.
//
// If Importer is set, that node takes the base backup immediately. The current main stays readable, and remains main
// until the import completes.
type SetHole struct {
	Hole     string
	Branch   uint32 // main as seen by the proposer
	Importer string
}

// ReserveTimeline allocates an unused timeline ID, which is its result. For a restored copy it also records the fork
// point, so that the copy's server can be followed later.
type ReserveTimeline struct {
	Branch  uint32 `json:",omitempty"`
	Fork    pg.LSN `json:",omitempty"` // where it leaves the lineage's timeline
	Begin   pg.LSN `json:",omitempty"` // where its WAL begins; 0: at Fork
	Seconds uint32 `json:",omitempty"` // duration of a lease on Fork, released once the timeline is followed; 0: none
	Changed bool   `json:",omitempty"` // its pages differ from the lineage's, so following it needs a base backup
	// Reclaim lets a restore in place take a number that an older release gave to a clone, and keeps its record in
	// preference to those of other copies.
	Reclaim bool `json:",omitempty"`
	// Purpose is the suffix of the reason in its timeline history file. It requires fsm.TakeOverFormat.
	Purpose string `json:",omitempty"`
}

// Of is the shard that a command is about, or one chunk that has replicas of its own.
type Of struct {
	Shard placement.Shard
	Chunk *placement.Chunk `json:",omitempty"`
}

// Place converts o to a placement.Place.
func (o Of) Place() placement.Place {
	p := placement.Place{Shard: o.Shard}
	if o.Chunk != nil {
		p.Chunk = *o.Chunk
	}
	return p
}

// OfPlace is the inverse of Of.Place.
func OfPlace(p placement.Place) Of {
	o := Of{Shard: p.Shard}
	if p.Chunk != (placement.Chunk{}) {
		o.Chunk = &p.Chunk
	}
	return o
}

// AddReplica assigns a shard or chunk to a node.
type AddReplica struct {
	Of
	Node  string
	Epoch uint64 // the place's epoch as the planner saw it; in all replica commands, 0 matches any
	// Replaces optionally names the node whose replica leaves once this one is full.
	Replaces string
}

// ReplicaReady reports that a joining replica is complete.
type ReplicaReady struct {
	Of
	Node  string
	Since uint64 // the place's epoch with which the replica was added
}

// DropReplica removes a node's replica of a shard or chunk.
type DropReplica struct {
	Of
	Node  string
	Epoch uint64
}

// CancelRemoval keeps a replica that was marked as leaving.
type CancelRemoval struct {
	Of
	Node  string
	Epoch uint64
}

// LoseReplica returns a replica to the joining role after its disk was replaced or damaged.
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
	Pinned bool   // placed manually, so not undone when the chunk's load drops
}

// UnsplitChunk gives a chunk back to its shard.
type UnsplitChunk struct {
	Chunk placement.Chunk
	Epoch uint64 // of the chunk
}

// SetManifest installs the manifest of a shard's backup. It is rejected unless Old and Epoch are current.
type SetManifest struct {
	Branch   uint32
	Shard    placement.Shard // values from the shard count up denote unsharded metadata
	Epoch    uint64
	Old, New string
	LSN      pg.LSN // end of the shard's backup
	// OldestUS is the earliest write time of the objects that New adds to Old, in µs since 1970 by the store's clock,
	// or 0 if there are none. The command is rejected if CollectObjects has covered that time.
	OldestUS int64 `json:",omitempty"`
}

// CollectObjects announces that objects written before BeforeUS, by the store's clock, will be deleted unless a
// manifest that is current now needs them.
type CollectObjects struct{ BeforeUS int64 }

// SetRetention sets how long history is kept, or how many bytes of WAL it spans: one of the two. If both are 0, history
// is kept forever. Horizons that are planned and not yet final are withdrawn, and the daily and monthly points that
// Keep has no room for are removed.
type SetRetention struct {
	Retention time.Duration
	Bytes     uint64

	// The remaining fields require fsm.PointsFormat.
	Keep       Keep       `json:",omitzero"`
	Changes    KeepFields `json:",omitempty"` // the fields of Keep that are set; the others keep their values
	SameWindow bool       `json:",omitempty"` // Retention and Bytes keep their values
}

// String formats the retention as an argument of everpage retention set.
func (c *SetRetention) String() string {
	switch {
	case c.Retention != 0:
		return durationText(c.Retention) + c.Keep.flags()
	case c.Bytes == 0:
		return "forever" + c.Keep.flags()
	}
	return pg.FormatSize(c.Bytes) + " of WAL" + c.Keep.flags()
}

// PlanHorizon announces a new horizon. From then on, new leases below it are rejected.
type PlanHorizon struct {
	Branch uint32
	LSN    pg.LSN
	// For is the retention from which the LSN was computed, or nil. The plan is rejected if the retention has since
	// changed.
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
	Holder  string `json:",omitempty"` // for display

	// The remaining fields require fsm.LeaseFormat.
	Number    uint64 `json:",omitempty"` // number of a recovered lease; 0: allocate one
	Moment    bool   `json:",omitempty"` // retain only this LSN; a renewal can set this, but not clear it
	Owner     string `json:",omitempty"` // of a new one
	ExpiresUS int64  `json:",omitempty"` // µs since 1970 by the proposer's clock, for display

	Kept bool `json:",omitempty"` // as in fsm.Lease; it requires fsm.SenderFormat, and a renewal cannot clear it
}

// EndLeases ends leases that the leader found expired, or that were released.
type EndLeases struct {
	Leases []uint64
	Before uint64 // spares leases that were made or renewed at or after this index; 0: none
}

// ForgetSlot records that a leftover slot on a primary has been dropped.
type ForgetSlot struct{ Slot string }

// Sync is a no-op barrier: a node that has applied it has applied everything committed before it was proposed.
type Sync struct{}

// ReportChunks carries chunk reports from their owners, sorted, unique and encoded by package catalog.
type ReportChunks struct{ Reports []byte }

// SetStore is obsolete and has no effect. Its kind stays reserved so that old logs remain readable.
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
