package command

import (
	"slices"
	"strings"
)

// These commands say where a source other than the default one lives. They are always wrapped in an InSource.

// SetHost makes a node a host of the source, or changes whether it is leaving.
type SetHost struct {
	Node     string
	Leaving  bool   `json:",omitempty"`
	Replaces string `json:",omitempty"` // a host that is leaving from now on
}

// RemoveHost removes a leaving host. That host proposes it, once the others have all its WAL.
type RemoveHost struct {
	Node  string
	Epoch uint64 // of the source's map, from before the host compared its WAL
}

// SetLead makes a host the source's lead.
type SetLead struct {
	Node string
	Term uint64 // term of the outgoing lead
	// Handover indicates that the outgoing lead is stepping down because it cannot perform its duties.
	Handover bool `json:",omitempty"`
}

// SetStandbys records the primary's synchronous standbys.
type SetStandbys struct{ Standbys }

// SetSize records the size of one replica of all shards of the source.
type SetSize struct{ Bytes uint64 }

func (*SetHost) kind() Kind     { return kindSetHost }
func (*RemoveHost) kind() Kind  { return kindRemoveHost }
func (*SetLead) kind() Kind     { return kindSetLead }
func (*SetStandbys) kind() Kind { return kindSetStandbys }
func (*SetSize) kind() Kind     { return kindSetSize }

// Standbys is what placement needs of a primary's synchronous_standby_names.
type Standbys struct {
	Names []string `json:",omitempty"` // of nodes, and of other standbys
	Any   int      `json:",omitempty"` // if the list has an asterisk, the number of standbys that a commit waits for
}

// Lists reports whether the setting names a node. PostgreSQL ignores case.
func (s Standbys) Lists(name string) bool {
	return slices.ContainsFunc(s.Names, func(x string) bool { return strings.EqualFold(x, name) })
}

// Equal reports whether two settings are the same.
func (s Standbys) Equal(o Standbys) bool { return s.Any == o.Any && slices.Equal(s.Names, o.Names) }
