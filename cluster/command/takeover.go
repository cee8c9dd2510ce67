package command

import (
	"slices"

	"everpage/wal/pg"
)

// TakeOvers is what a source knows of the restores that fence its primary. It requires fsm.TakeOverFormat.
type TakeOvers struct {
	Epoch   uint64   `json:",omitempty"` // increases whenever Pending changes
	Pending TakeOver `json:",omitzero"`  // while it is set, the nodes acknowledge no WAL
	// Timeline is that of the last successor that was followed. Restores on lower timelines were made before it.
	Timeline pg.TimelineID `json:",omitempty"`
	Followed []string      `json:",omitempty"` // IDs of the take-overs that are complete
	Revoked  []string      `json:",omitempty"` // IDs of the take-overs that were given back or replaced
	// Unattended is the system identifier of the last successor if "everpage primary" has made that, and otherwise 0.
	Unattended uint64 `json:",omitempty"`
}

// LastFollowed returns the ID of the last complete take-over, or "".
func (t TakeOvers) LastFollowed() string {
	if len(t.Followed) == 0 {
		return ""
	}
	return t.Followed[len(t.Followed)-1]
}

// Completed returns the take-overs once the successor of the pending one is followed on a timeline.
func (t TakeOvers) Completed(timeline pg.TimelineID) TakeOvers {
	return TakeOvers{
		Epoch: t.Epoch + 1, Timeline: timeline, Followed: append(slices.Clone(t.Followed), t.Pending.ID), Revoked: t.Revoked,
		Unattended: t.Pending.Unattended,
	}
}

// TakeOver names the data directory that is to succeed the primary.
type TakeOver struct {
	ID      string // random; the successor's timeline history file repeats it
	Holder  string // its machine and directory, for display
	BeganUS int64  // µs since 1970, for display

	Unattended uint64 `json:",omitempty"` // as in TakeOvers
	// SendsWAL says that the successor's mount sends its WAL, so that no node logs in to it. It raises the cluster to
	// fsm.SenderFormat. All unattended take-overs have it, except those of release 0.8.
	SendsWAL bool `json:",omitempty"`
}

// BeginTakeOver fences the primary, and revokes a take-over that is pending. It raises the cluster to
// fsm.TakeOverFormat.
type BeginTakeOver struct {
	TakeOver
	FollowEpoch uint64 // of the state in which the take-over was checked
	// Address is the successor's host and port. It raises the cluster to fsm.SuccessorFormat.
	Address string `json:",omitempty"`

	// An unattended take-over also acquires the primary lock, and carries out the order with an ID, if there is one.
	Claim  Claim   `json:",omitzero"`
	Order  string  `json:",omitempty"`
	Quorum *Quorum `json:",omitempty"` // of the successor
}

// MovedServer replaces the attached primary's connection string once a successor with an Address is followed.
// Until then the nodes keep the old one, since the take-over may be given back.
type MovedServer struct {
	Conninfo string // may hold a password
	Primary  string // server and role, for display
}

// RevokeTakeOver lifts the fence of a take-over, and bars its successor. It also bars one that has not begun yet, since
// that proposal may be delayed.
type RevokeTakeOver struct{ ID string }

// RecoverTakeOvers restores TakeOvers from the object store.
type RecoverTakeOvers struct{ TakeOvers }

// Succession accompanies a command that moves main to another server. It is zero until the source's first take-over.
type Succession struct {
	Epoch    uint64 `json:",omitempty"` // TakeOvers.Epoch of the state in which the server was admitted
	TakeOver string `json:",omitempty"` // ID of the take-over that made the server, if any
}

func (*BeginTakeOver) kind() Kind    { return kindBeginTakeOver }
func (*RevokeTakeOver) kind() Kind   { return kindRevokeTakeOver }
func (*RecoverTakeOvers) kind() Kind { return kindRecoverTakeOvers }
