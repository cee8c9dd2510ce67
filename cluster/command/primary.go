package command

import (
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"everpage/wal/pg"
)

// This file has the state and the commands of "everpage primary". They require fsm.PrimaryFormat. An agent is one process of
// that command, and a directory is known by the ID of the take-over that has created it.

// Primary is what a source knows of the agents. A root records only the names of their machines.
type Primary struct {
	Lock Lock `json:",omitzero"`
	// Barred are the last tenures that were given up; a delayed request must not revive one. Before fsm.SenderFormat, that is
	// only the last one that had the lock, in Released.
	Barred   []string `json:",omitempty"`
	Released string   `json:",omitempty"`
	// Shutdown is the checkpoint with which the last holder has stopped the primary, or 0. No server has started since.
	Shutdown pg.LSN `json:",omitempty"`
	// ShutdownUS is when that was recorded, in µs since 1970.
	ShutdownUS int64   `json:",omitempty"`
	Spares     []Spare `json:",omitempty"`
	Kept       Kept    `json:",omitzero"` // see fsm.KeptOf

	// Quorum is the one for which flushes must wait; see fsm.QuorumStateOf. QuorumEpoch is the index at which it was set.
	Quorum      Quorum `json:",omitempty"`
	QuorumEpoch uint64 `json:",omitempty"`
	// Former are the quorums that may have commits which Quorum lacks.
	Former []Quorum `json:",omitempty"`

	// Retained are replaced directories that a recovery may need, because the object store lacks their WAL or their successor.
	Retained []string  `json:",omitempty"`
	Recovery *Recovery `json:",omitempty"` // never modified

	Seeds    []uint64 `json:",omitempty"` // the system identifiers of the attempts to create the database
	HandOver HandOver `json:",omitzero"`
	// Suspended keeps other machines than that of Server from taking over without an order.
	Suspended bool     `json:",omitempty"`
	Order     Order    `json:",omitzero"`
	Pending   Failover `json:",omitzero"` // goes with a pending take-over that is unattended
	Last      Failover `json:",omitzero"`
	Server    string   `json:",omitempty"` // PrimaryAgent.Name of the last holder whose server the nodes have followed
}

// PrimaryAgent describes an agent.
type PrimaryAgent struct {
	Name    string // its machine and directory, for display
	Address string // of its server
}

// Lock is the primary lock. It is free if Tenure is empty.
type Lock struct {
	PrimaryAgent
	Tenure     string // random, and new for each acquisition
	Directory  string // empty while the database is being created
	Period     time.Duration
	Renewed    uint64 // index of the last renewal
	Starting   bool   `json:",omitempty"` // as in the last HoldLock
	SilentPart string `json:",omitempty"` // likewise
}

// IsKnownAs accepts an agent's name, its host name, its address and the host of that.
func (c PrimaryAgent) IsKnownAs(name string) bool {
	machine, _, _ := strings.Cut(c.Name, ":")
	host, _, _ := net.SplitHostPort(c.Address) // it is valid
	return slices.Contains([]string{c.Name, machine, c.Address, host}, name)
}

// Claim asks for the lock.
type Claim struct {
	PrimaryAgent
	Tenure string
	Period time.Duration
	// Expired is a Lock.Renewed that the proposing node has seen unchanged for the lock's period, or 0.
	Expired uint64 `json:",omitempty"`
}

// Spare is an agent that waits for the lock.
type Spare struct {
	PrimaryAgent
	Problem    string `json:",omitempty"` // why it could not take over
	Forgotten  bool   `json:",omitempty"` // the problem is a server whose take-over a recovery has lost
	ReportedUS int64  // µs since 1970
}

// Quorum lists the nodes for a majority of which commits wait, by name.
type Quorum []Member

// Member is a node of a quorum. A node that replaces it under the same name has another ID.
type Member struct{ ID, Name string }

// Majority returns the number of members that a commit waits for.
func (q Quorum) Majority() int { return len(q)/2 + 1 }

// Has reports whether a node is a member.
func (q Quorum) Has(id string) bool {
	return slices.ContainsFunc(q, func(m Member) bool { return m.ID == id })
}

// String describes a quorum in the notation of synchronous_standby_names. It is empty for an unknown one.
func (q Quorum) String() string {
	if len(q) == 0 {
		return ""
	}
	var names []string
	for _, m := range q {
		names = append(names, `"`+strings.ReplaceAll(m.Name, `"`, `""`)+`"`)
	}
	return "ANY " + strconv.Itoa(q.Majority()) + " (" + strings.Join(names, ", ") + ")"
}

// HandOver identifies the server that an administrator has allowed the agents to succeed.
type HandOver struct {
	SystemIdentifier uint64
	Timeline         pg.TimelineID
}

// Order is an administrator's demand for one take-over.
type Order struct {
	ID    string // random; empty: there is none
	Force bool   `json:",omitempty"` // it accepts the loss of commits
	// To is the PrimaryAgent.Name of the wanted successor, if any. It requires fsm.SenderFormat.
	To string `json:",omitempty"`
	// DiscardUnlogged accepts the loss of unlogged rows. It requires fsm.SenderFormat.
	DiscardUnlogged bool     `json:",omitempty"`
	Target          Position `json:",omitzero"` // implies Force; zero: the end of the WAL
}

// Failover describes an unattended take-over.
type Failover struct {
	From, To string // PrimaryAgent.Name; From is empty if no agent has run the old primary
	BeganUS  int64  // µs since 1970
	Planned  bool   `json:",omitempty"` // the old primary was shut down
	Order    string `json:",omitempty"` // the ID of the one that it carries out
	Quorum   Quorum `json:",omitempty"` // of the successor
}

// HoldLock renews the lock, or acquires it without a take-over. Its result is a LockStanding.
type HoldLock struct {
	Claim
	Directory string `json:",omitempty"`
	// Shutdown is the directory's checkpoint if its server is to be started again. Otherwise that is still running.
	Shutdown pg.LSN `json:",omitempty"`
	// Seed, in place of a Directory, is the system identifier of a database that is being created.
	Seed uint64 `json:",omitempty"`
	// Starting says that its server accepts no connections yet. It requires fsm.SenderFormat.
	Starting bool `json:",omitempty"`
	// SilentPart is the part of the holder that does not respond, if any. It is only displayed, and requires fsm.SenderFormat.
	SilentPart string `json:",omitempty"`
}

// LockStanding is the answer to HoldLock.
type LockStanding string

// The standings of an agent.
const (
	LockHeld     LockStanding = "held"
	LockWithheld LockStanding = "withheld" // its server must not answer, but may be confirmed later
	LockLost     LockStanding = "lost"     // its directory will never be the primary again
)

// ReleaseLock frees the lock once the holder's server has exited, and revokes its take-over if that is still pending.
type ReleaseLock struct {
	Tenure   string
	Shutdown pg.LSN `json:",omitempty"` // the checkpoint of a clean shutdown
	NowUS    int64  `json:",omitempty"` // µs since 1970; requires fsm.SenderFormat
}

// PutSpare records a spare, and forgets those that have not reported since a time. With Leave, it forgets that one too.
type PutSpare struct {
	Spare
	SinceUS int64
	Leave   bool `json:",omitempty"`
}

// ChangeQuorum begins a change of the quorum of the primary on a timeline.
type ChangeQuorum struct {
	Timeline pg.TimelineID
	Quorum   Quorum
}

// SettleQuorum ends it, once the new quorum has all commits of the former ones.
type SettleQuorum struct {
	Timeline pg.TimelineID
	Quorum   Quorum
	Former   int    // their number when that was checked
	Epoch    uint64 `json:",omitempty"` // Primary.QuorumEpoch, as the sender has reported it
}

// ReleaseDirectories empties Primary.Retained, once the object store can recover the directory that sends the WAL.
type ReleaseDirectories struct{ Sender string }

// SetHandOver allows the agents to succeed the followed server, or withdraws that.
type SetHandOver struct {
	Cancel bool `json:",omitempty"`
}

// SetOrder replaces the order, and revokes an unattended take-over that is pending. An empty order cancels it.
type SetOrder struct {
	Order
	Epoch uint64 // TakeOvers.Epoch when it was given, so that a repeated proposal does not repeat the take-over
}

// SuspendFailover sets Primary.Suspended. It requires fsm.SenderFormat.
type SuspendFailover struct{ Suspended bool }

func (*SuspendFailover) kind() Kind    { return kindSuspendFailover }
func (*ReleaseDirectories) kind() Kind { return kindReleaseDirectories }
func (*HoldLock) kind() Kind           { return kindHoldLock }
func (*ReleaseLock) kind() Kind        { return kindReleaseLock }
func (*PutSpare) kind() Kind           { return kindPutSpare }
func (*ChangeQuorum) kind() Kind       { return kindChangeQuorum }
func (*SettleQuorum) kind() Kind       { return kindSettleQuorum }
func (*SetHandOver) kind() Kind        { return kindSetHandOver }
func (*SetOrder) kind() Kind           { return kindSetOrder }
