package command

import "everpage/wal/pg"

// SlotServer identifies a server during the time in which it was the primary of a source.
type SlotServer struct {
	Source           string // by name, because slots may outlive their source
	Address          string // host and port, as in the connection string
	SystemIdentifier uint64
	Timeline         pg.TimelineID
}

// ServerSlots are the cluster's replication slots that may exist on one server.
type ServerSlots struct {
	SlotServer
	Conninfo string   // may hold a password, and may name other hosts too
	Backend  string   `json:",omitempty"` // the server's own address, which distinguishes the servers behind a proxy
	Slots    []string // sorted
}

// RecordSlots adds slots to the record of a server, and updates its connection string. It requires fsm.SlotsFormat.
type RecordSlots struct{ ServerSlots }

// ReleaseSlots removes slots from the record of a server. The record ends with its last slot.
type ReleaseSlots struct {
	SlotServer
	Slots []string
}

func (*RecordSlots) kind() Kind  { return kindRecordSlots }
func (*ReleaseSlots) kind() Kind { return kindReleaseSlots }
