package command

import "everpage/wal/pg"

// This file has the state and the commands with which recovered nodes find the latest directory of "everpage primary". They
// require fsm.SenderFormat.

// Recovery lasts from a recovery of the nodes until they know which directory is the primary's. The object store may have
// missed take-overs, so no server runs meanwhile.
type Recovery struct {
	Cluster    string      // ID of the lost cluster
	Earlier    []string    `json:",omitempty"` // IDs of those from which that was still recovering, as far as the object store knows
	Awaited    []string    `json:",omitempty"` // PrimaryAgent.Name of the known machines that have not reported
	Successors []Successor `json:",omitempty"` // that are still to be followed, by timeline
}

// Successor is a directory that the lost cluster has followed, but of which the object store has no record.
type Successor struct {
	ID       string
	Machine  string // PrimaryAgent.Name
	Timeline pg.TimelineID
	Fork     pg.LSN // where it has left its predecessor's timeline
}

// RecoverPrimary begins a Recovery. It follows RecoverTakeOvers.
type RecoverPrimary struct {
	Recovery
	// Sender and Primary are for fsm.Follow. They are empty if a server is attached.
	Sender, Primary string
	System          System
	Kept            Kept `json:",omitzero"`
}

// ReportMachine tells a Recovery what a machine has.
type ReportMachine struct {
	Name       string
	Successors []Successor `json:",omitempty"`
	Unused     []string    `json:",omitempty"` // its unknown directories that no cluster has followed
}

// ConfirmRecovery gives up the machines that have not reported.
type ConfirmRecovery struct{}

// AdvanceRecovery makes the take-over of the first of Recovery.Successors pending, or ends the Recovery if there is none.
type AdvanceRecovery struct {
	Successor string // its ID, or empty
	Epoch     uint64 // TakeOvers.Epoch when that was decided
}

func (*RecoverPrimary) kind() Kind  { return kindRecoverPrimary }
func (*ReportMachine) kind() Kind   { return kindReportMachine }
func (*ConfirmRecovery) kind() Kind { return kindConfirmRecovery }
func (*AdvanceRecovery) kind() Kind { return kindAdvanceRecovery }
