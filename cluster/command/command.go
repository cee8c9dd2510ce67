// Package command defines the closed set of typed, versioned commands that change the cluster state, and their encoding
// in the Raft log.
//
// An entry consists of the byte Version, the command's kind and body version as uvarints, and a JSON body. Kind numbers
// are never reused. An entry that needs a newer release is never skipped, because nodes would diverge. An entry that no
// release can decode is skipped by all nodes.
//
// Branch numbers identify lineages, the numbered lines of history. A branch that a user creates is a [NamedBranch], and
// has a lineage of its own.
package command

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"

	"everpage/wal/pg"
)

// Version is the version of the envelope.
const Version = 1

// Kind identifies the type of a command.
type Kind uint64

// Command is one state change. Only the types in this package implement it.
type Command interface{ kind() Kind }

// UnknownError indicates that the log has a command of a newer release.
type UnknownError struct {
	What  string // the unknown part
	Got   uint64
	Known uint64 // the newest that is known; 0: not comparable
}

func (e *UnknownError) Error() string {
	if e.Known == 0 {
		return fmt.Sprintf("the cluster's Raft log has a command with an unknown %s %d, written by a newer release; run that release on this node", e.What, e.Got)
	}
	return fmt.Sprintf("the cluster's Raft log has a command with %s %d, but this release supports up to %d; run the newer release on this node", e.What, e.Got, e.Known)
}

// ErrMalformed indicates that an entry is not a command at all.
var ErrMalformed = errors.New("not a command")

// bodyVersion is the version that a kind's body has now.
const bodyVersion = 1

// Encode encodes a command as a log entry.
func Encode(c Command) ([]byte, error) {
	b := []byte{Version}
	b = binary.AppendUvarint(b, uint64(c.kind()))
	b = binary.AppendUvarint(b, bodyVersion)
	body, err := json.Marshal(pg.ValidText(c)) // JSON would change other bytes without a word
	if err != nil {
		return nil, fmt.Errorf("command %T: %w", c, err)
	}
	return append(b, body...), nil
}

// Decode reads a log entry. An *UnknownError indicates that it needs a newer release, ErrMalformed that none can read
// it.
func Decode(b []byte) (Command, error) {
	if len(b) == 0 {
		return nil, fmt.Errorf("%w: empty", ErrMalformed)
	}
	if b[0] == 0 {
		return nil, fmt.Errorf("%w: version 0", ErrMalformed)
	}
	if b[0] != Version {
		return nil, &UnknownError{"version", uint64(b[0]), Version}
	}
	b = b[1:]
	kind, n := binary.Uvarint(b)
	if n <= 0 {
		return nil, fmt.Errorf("%w: cut short", ErrMalformed)
	}
	b = b[n:]
	version, n := binary.Uvarint(b)
	if n <= 0 {
		return nil, fmt.Errorf("%w: cut short", ErrMalformed)
	}
	b = b[n:]
	if _, ok := types[Kind(kind)]; !ok {
		return nil, &UnknownError{What: "kind", Got: kind}
	}
	if version == 0 {
		return nil, fmt.Errorf("%w: body version 0", ErrMalformed)
	}
	if version != bodyVersion {
		return nil, &UnknownError{fmt.Sprintf("body version (kind %d)", kind), version, bodyVersion}
	}
	c, err := decodeBody(Kind(kind), b)
	if in, ok := c.(*InSource); ok {
		_, err = in.Command()
	}
	if err != nil {
		return nil, err
	}
	return c, nil
}

func decodeBody(kind Kind, b []byte) (Command, error) {
	t, ok := types[kind]
	if !ok {
		return nil, &UnknownError{What: "kind", Got: uint64(kind)}
	}
	c := reflect.New(t).Interface().(Command)
	newer, err := DecodeJSON(b, c)
	if newer {
		return nil, &UnknownError{What: fmt.Sprintf("field (%v), kind", err), Got: uint64(kind)}
	}
	if err != nil {
		return nil, fmt.Errorf("%w: kind %d: %w", ErrMalformed, kind, err)
	}
	return c, nil
}

// DecodeJSON decodes JSON, rejecting unknown fields. newer reports that unknown fields are the only error, which means
// that a newer release wrote it.
func DecodeJSON(b []byte, v any) (newer bool, err error) {
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	if err = d.Decode(v); err == nil {
		return false, nil
	}
	rest := reflect.New(reflect.TypeOf(v).Elem()).Interface()
	return json.NewDecoder(bytes.NewReader(b)).Decode(rest) == nil, err
}

// MaxBytes bounds an entry. Package pageapi takes no larger requests.
const MaxBytes = 512 << 10

// IsReport reports whether a log entry is a ReportChunks.
func IsReport(b []byte) bool {
	if len(b) == 0 || b[0] != Version {
		return false
	}
	kind, _ := binary.Uvarint(b[1:])
	return Kind(kind) == kindReportChunks
}

// Name returns the command's name, for logs and messages.
func Name(c Command) string { return reflect.TypeOf(c).Elem().Name() }
