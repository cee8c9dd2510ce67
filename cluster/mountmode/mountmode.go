// Package mountmode has the modes of a mounted data directory.
package mountmode

import "strings"

// Mode is fixed when a directory is created, except that "restore --disk all" makes it Plain.
type Mode int

// The modes.
const (
	Plain      Mode = iota // a limit, if it has one, ends with its server's promotion; it then fetches all pages
	Small                  // of "restore --disk" with --take-over or --keep-limit
	Disposable             // of "everpage primary"
)

var modes = [...]struct {
	evictsAsPrimary bool
	syncs           bool
	idPrefix        string
}{
	Plain:      {syncs: true},
	Small:      {evictsAsPrimary: true, syncs: true},
	Disposable: {evictsAsPrimary: true, idPrefix: "primary-"},
}

// EvictsAsPrimary reports whether the limit applies while the server is a primary. The mount's position then moves only
// to what the object store has.
func (m Mode) EvictsAsPrimary() bool { return modes[m].evictsAsPrimary }

// Syncs is false for a directory that is not durable until it is sealed, and cannot be mounted after a crash.
func (m Mode) Syncs() bool { return modes[m].syncs }

// IDPrefix begins the ID under which the mount is registered.
func (m Mode) IDPrefix() string { return modes[m].idPrefix }

// IsDisposableID reports whether an ID is that of a Disposable mount, which loses its lease once it is replaced.
func IsDisposableID(id string) bool { return strings.HasPrefix(id, Disposable.IDPrefix()) }

// Stored is how files encode a Mode. The protocol and the cluster's state have only KeepsLimit, and the ID.
type Stored struct {
	KeepsLimit bool `json:"keeps_limit,omitempty"` // requires overlay format 3
	Disposable bool `json:"disposable,omitempty"`  // requires overlay format 4
}

// Stored encodes a mode.
func (m Mode) Stored() Stored { return Stored{KeepsLimit: m.EvictsAsPrimary(), Disposable: !m.Syncs()} }

// Mode decodes a mode.
func (s Stored) Mode() Mode {
	switch {
	case s.Disposable:
		return Disposable
	case s.KeepsLimit:
		return Small
	}
	return Plain
}
