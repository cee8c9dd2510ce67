// Package walproto is the protocol by which the mount of "everpage primary" sends its WAL to the nodes.
//
// The sender connects to the page address of every host of its source, with the same TLS as for gRPC, and writes Greeting and
// a Hello. The node answers with a Refusal, or with a Standing. Both sides then repeat their state every Heartbeat. A member
// of the quorum also gets WAL, in batches, and acknowledges each batch once it is durable.
package walproto

import (
	"encoding/json"
	"time"

	"everpage/wal/pg"
)

// Greeting begins a connection. No other protocol of a node begins with its first byte.
const Greeting = "WAL 1\n"

const (
	// Heartbeat is the interval of Standing and Progress.
	Heartbeat = time.Second
	// Patience is the number of heartbeats after which a silent connection is closed.
	Patience = 5
)

// Message is anything but WAL and its acknowledgement. Exactly one field is set.
type Message struct {
	// From the sender.
	Hello    *Hello    `json:",omitempty"`
	Progress *Progress `json:",omitempty"`
	Answer   *Answer   `json:",omitempty"`

	// From the node.
	Refusal  *Refusal  `json:",omitempty"`
	Standing *Standing `json:",omitempty"`
	Question *Question `json:",omitempty"`
}

// Hello introduces a directory. That of a pending take-over completes it.
type Hello struct {
	Source   string
	Secret   string // the ID of its mount, from which that of its take-over is derived
	Timeline pg.TimelineID
	History  []byte // the history file of Timeline
	Cluster  string // Standing.Cluster as last adopted. A node of another cluster must first prove that it is current
}

// Refusal ends a connection.
type Refusal struct {
	Reason string
	Final  bool // the directory was replaced
}

// Standing is what a node knows.
type Standing struct {
	Quorum
	Node  string // its ID
	Hosts []Host
	// From is where a sender must begin. It precedes the end of the node's WAL, which the node compares before it acknowledges.
	From pg.LSN
	// Archived is the position before which a recovery needs no WAL from the sender. Only the lead knows it.
	Archived pg.LSN
}

// Quorum names the nodes for a majority of which a flush waits.
type Quorum struct {
	Cluster string // its ID, which a recovery changes
	Epoch   uint64 // orders the quorums of one cluster
	// Members are IDs. After a recovery there are none at first: all hosts then take the WAL, and no flush ends.
	Members []string
}

// Host is a node that hosts the source.
type Host struct{ ID, Address string }

// Progress is what the sender knows.
type Progress struct {
	End pg.LSN // of its complete records
	// Lacking says that it has removed the WAL at Standing.From, which the node must get elsewhere.
	Lacking bool
	// Settled is the Epoch of its quorum, once a majority of that has all WAL that earlier quorums may have confirmed.
	Settled uint64
	// OverriddenWALLevel is the wal_level with which the server runs, if its configuration says minimal.
	OverriddenWALLevel string `json:",omitempty"`
}

// Question asks the sender about its server. See package inquiry for the bodies.
type Question struct {
	ID   uint64
	Body json.RawMessage
}

// Answer answers the Question with its ID.
type Answer struct {
	ID    uint64
	Body  json.RawMessage `json:",omitempty"`
	Error string          `json:",omitempty"`
}
