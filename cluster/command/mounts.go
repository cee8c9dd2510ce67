package command

import "everpage/wal/pg"

// Position is an LSN of a lineage.
type Position struct {
	Branch uint32
	LSN    pg.LSN
}

// The roles of mounts that the cluster treats specially. pageapi.MountRole has all.
const (
	MountPrimary = "primary"
	MountBranch  = "branch"
)

// Mount is what a data directory that reads pages from the nodes reports of itself: see pageapi.Mount.
type Mount struct {
	ID      string // never shown, because it authorizes changes of the lease
	Role    string
	Next    Position `json:",omitzero"`
	History bool     `json:",omitempty"`

	RemoteBytes, TotalBytes int64  `json:",omitempty"`
	UsedBytes, LimitBytes   int64  `json:",omitempty"`
	Problem                 string `json:",omitempty"`
	ReportedUS              int64  // µs since 1970 by the proposer's clock, for display

	MountEviction
}

// MountEviction is the part of a report that requires fsm.TakeOverFormat.
type MountEviction struct {
	KeepsLimit bool          `json:",omitempty"`
	Timeline   pg.TimelineID `json:",omitempty"`
	Shutdown   pg.LSN        `json:",omitempty"`
	Mismatch   string        `json:",omitempty"`
	Usage      MountUsage    `json:",omitzero"`
}

// MountUsage is for display: see pageapi.MountUsage.
type MountUsage struct {
	PageBytes, CacheBytes, WALBytes, UnloggedBytes int64  `json:",omitempty"`
	TemporaryBytes, OtherBytes, FreeBytes          int64  `json:",omitempty"`
	Reads, Misses, MissLatencyUS                   int64  `json:",omitempty"`
	Behind                                         string `json:",omitempty"`
}

// PutMount creates or updates the lease of a mount. It requires fsm.OperationsFormat.
type PutMount struct {
	Mount
	At      Position
	Seconds uint32 `json:",omitempty"` // 0: it never expires
	Holder  string
	Owner   string `json:",omitempty"`
	Number  uint64 `json:",omitempty"` // of a recovered lease; 0: allocate one
}

// MountBackup says what the object store lacks for a recovery to serve a mount.
type MountBackup string

// The states of a mount's backup.
const (
	LacksBase    MountBackup = "base"    // the first backup is not complete
	LacksHistory MountBackup = "history" // neither layers nor WAL reach the position
	LacksRepair  MountBackup = "repair"  // the position needs a layer or a manifest that is damaged
	LacksLease   MountBackup = "lease"   // also the state before the leader has checked
	MountStored  MountBackup = "stored"
)

// SetMountBackup records what the leader has found in the object store. It requires fsm.OperationsFormat.
type SetMountBackup struct {
	Lease      uint64
	Pinned     uint64 // fsm.Mount.Pinned as seen by the proposer
	Backup     MountBackup
	NextBackup MountBackup `json:",omitempty"` // see fsm.Mount
}

// AgeMounts records an hour of leader uptime in which the history that some mounts hold has grown. It requires
// fsm.OperationsFormat.
type AgeMounts struct{ Leases []uint64 }

// StalledHours is for how many such hours a mount that does not move holds history.
const StalledHours = 24

func (*PutMount) kind() Kind       { return kindPutMount }
func (*SetMountBackup) kind() Kind { return kindSetMountBackup }
func (*AgeMounts) kind() Kind      { return kindAgeMounts }
