package command

import (
	"encoding/json"
	"fmt"
	"regexp"

	"everpage/wal/pg"
)

// DefaultSource is the source that a command is about unless it is wrapped in an InSource.
const DefaultSource = "default"

var sourceName = regexp.MustCompile(`^[a-z][a-z0-9_-]{0,39}$`)

// CheckSourceName refuses a name that no source can have. Names become part of slot names, paths and metric labels.
func CheckSourceName(name string) error {
	if !sourceName.MatchString(name) {
		return fmt.Errorf("invalid source name %.80q: use 1 to 40 of the characters a-z, 0-9, _ and -, starting with a letter", name)
	}
	return nil
}

// AddSource creates a source and attaches its primary in one step. It raises the cluster to fsm.SourcesFormat.
type AddSource struct {
	Name  string
	ID    string   // random, so that a later source of the same name shares no directory or object with this one
	Hosts []string // node IDs; the first one leads the source
	// Attach is nil only for a source that is being recovered.
	Attach *Attach `json:",omitempty"`
	// Purging recovers a source that was being deleted, so that its remaining objects are deleted too.
	Purging bool `json:",omitempty"`
	// NextBranch is as in SetBranch.
	NextBranch uint32 `json:",omitempty"`
}

// RemoveSource marks a detached source as removed, or undoes that. It is deleted after DroppedHours.
type RemoveSource struct {
	Undo  bool `json:",omitempty"`
	Force bool `json:",omitempty"` // even if a mount loses its pages; requires fsm.OperationsFormat
}

// ForgetSource records that the objects of a removed source are deleted. Its name is then free again.
type ForgetSource struct{ ID string }

// InSource applies a command to a source other than the default one.
type InSource struct {
	ID   string
	Kind Kind
	Body json.RawMessage
}

func (*AddSource) kind() Kind    { return kindAddSource }
func (*RemoveSource) kind() Kind { return kindRemoveSource }
func (*ForgetSource) kind() Kind { return kindForgetSource }
func (*InSource) kind() Kind     { return kindInSource }

// ClusterWide reports whether a command is about the whole cluster. Every other command is about one source.
func ClusterWide(c Command) bool {
	switch c.(type) {
	case *MakeCluster, *PutNode, *SetNodeState, *RemoveNode, *SetReplicas, *RaiseFormat, *Sync, *SetStore, *SetStoreMark,
		*RequireTLS, *KeepSecrets, *PutToken, *UseToken, *PutCertificate, *RevokeCertificate,
		*AddSource, *ForgetSource, *InSource, *RecordSlots, *ReleaseSlots, *RecordCopy:
		return true
	}
	return false
}

// In addresses a command to the source with an ID. The default source has none.
func In(id string, c Command) (Command, error) {
	if id == "" || ClusterWide(c) {
		return c, nil
	}
	body, err := json.Marshal(pg.ValidText(c))
	if err != nil {
		return nil, fmt.Errorf("command %T: %w", c, err)
	}
	return &InSource{ID: id, Kind: c.kind(), Body: body}, nil
}

// Command decodes the wrapped command. Its errors are those of Decode.
func (in *InSource) Command() (Command, error) {
	c, err := decodeBody(in.Kind, in.Body)
	if err == nil && (in.ID == "" || ClusterWide(c)) {
		return nil, fmt.Errorf("%w: %s for source %q", ErrMalformed, Name(c), in.ID)
	}
	return c, err
}
