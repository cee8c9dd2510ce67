package fsm

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"everpage/cluster/catalog"
	"everpage/cluster/command"
)

// FSM is the Raft state machine. It holds this node's newest State.
type FSM struct {
	state atomic.Pointer[State]

	mu      sync.Mutex
	changed chan struct{} // closed and replaced when the state changes
	sources *sourceWatches
	failed  chan struct{} // closed when the log can't be followed any more
	err     error
	skipped Skipped
}

// Skipped describes the log entries that no release can apply. All nodes skip them.
type Skipped struct {
	Commands uint64 // since the start
	Last     string // reason for skipping the last one
}

// New starts from a state; nil is the empty one.
func New(s *State) *FSM {
	f := &FSM{changed: make(chan struct{}), sources: &sourceWatches{}, failed: make(chan struct{})}
	if s == nil {
		s = &State{}
	}
	f.state.Store(s)
	return f
}

// State returns the newest state. The result is immutable.
func (f *FSM) State() *State { return f.state.Load() }

// Watch returns the newest state and a channel that is closed when there is a newer one.
func (f *FSM) Watch() (*State, <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.Load(), f.changed
}

// WatchSource is like Watch for the source with an ID: the channel is closed only when its view changes in more than
// Index.
func (f *FSM) WatchSource(id string) (*State, <-chan struct{}) {
	if id == "" {
		return f.Watch()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.Load(), f.sources.watch(id)
}

// Skipped reports the skipped commands.
func (f *FSM) Skipped() Skipped {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.skipped
}

func (f *FSM) skip(index uint64, reason string) Outcome {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.skipped.Commands++
	f.skipped.Last = fmt.Sprintf("entry %d: %s", index, reason)
	return Outcome{Index: index, Refused: reason}
}

// Failed returns a channel that is closed when the log contains an entry that needs a newer release. The state then
// stops advancing, as on a partitioned node. Err returns the cause.
func (f *FSM) Failed() <-chan struct{} { return f.failed }

// Err returns the reason why Failed was closed.
func (f *FSM) Err() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.err
}

// Outcome is what Apply returns: a command's result in JSON, or why it was refused.
type Outcome struct {
	Index   uint64
	Result  []byte
	Refused string
	Err     error // this release cannot apply the command
}

// Admit returns an error if an entry must not enter the log. It returns a *RejectedError only if every state would
// reject the entry.
func (f *FSM) Admit(entry []byte) error {
	if len(entry) > command.MaxBytes {
		return never("a command of %d bytes, %d are allowed", len(entry), command.MaxBytes)
	}
	c, err := command.Decode(entry)
	if errors.Is(err, command.ErrMalformed) {
		return never("%v", err)
	}
	if err != nil {
		return err
	}
	// The state may be another one when the command's turn comes: only what is wrong with the command itself counts.
	s := f.State()
	_, _, err = s.Apply(s.Index+1, c)
	var refused *RejectedError
	if errors.As(err, &refused) && !refused.Never {
		return nil
	}
	return err
}

// Apply implements raft.FSM. No entry terminates the node: one that no release can decode or apply is a no-op on all
// nodes.
func (f *FSM) Apply(l *raft.Log) any {
	if err := f.Err(); err != nil { // nothing is applied behind what was not
		return Outcome{Index: l.Index, Err: err}
	}
	s := f.State()
	var result any
	c, err := command.Decode(l.Data)
	if err == nil {
		s, result, err = s.Apply(l.Index, c)
	} else if errors.Is(err, command.ErrMalformed) {
		unchanged := *s
		unchanged.Index = l.Index
		s, err = &unchanged, never("%v", err)
	}
	var refused *RejectedError
	if err != nil && !errors.As(err, &refused) {
		return Outcome{Index: l.Index, Err: f.fail(fmt.Errorf("entry %d: %w", l.Index, err))}
	}
	f.publish(s)
	switch {
	case refused != nil && refused.Never:
		return f.skip(l.Index, refused.Reason)
	case refused != nil:
		return Outcome{Index: l.Index, Refused: refused.Reason}
	}
	o := Outcome{Index: l.Index}
	if result != nil {
		o.Result, o.Err = json.Marshal(result)
	}
	return o
}

func (f *FSM) publish(s *State) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.sources.wake(f.state.Swap(s), s)
	close(f.changed)
	f.changed = make(chan struct{})
}

func (f *FSM) fail(err error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err == nil {
		f.err = err
		close(f.failed)
	}
	return f.err
}

// Snapshot implements raft.FSM. It copies nothing, because states are immutable.
func (f *FSM) Snapshot() (raft.FSMSnapshot, error) { return snapshot{f.State()}, f.Err() }

// Restore implements raft.FSM. A snapshot from a newer release closes Failed instead of returning an error, on which
// Raft would terminate the node.
func (f *FSM) Restore(r io.ReadCloser) error {
	defer r.Close()
	s, err := Read(r)
	if _, ok := errors.AsType[*command.UnknownError](err); ok {
		f.fail(err)
		return nil
	}
	if err != nil {
		return err
	}
	f.publish(s)
	return nil
}

type snapshot struct{ s *State }

func (p snapshot) Persist(sink raft.SnapshotSink) error {
	if err := p.s.Write(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (snapshot) Release() {}

// snapshotVersion is raised when an older release can't read a snapshot any more. 1 had no inventory, 2 no age of collected objects.
const snapshotVersion = 3

// Write writes a state: a line that names its version, a line of JSON, and the inventory of each source.
func (s *State) Write(w io.Writer) error {
	b, err := json.Marshal(s)
	if err != nil {
		return err
	}
	if _, err := fmt.Fprintf(w, "everpage cluster state %d\n%s\n", snapshotVersion, b); err != nil {
		return err
	}
	if _, err := s.inventory().WriteTo(w); err != nil {
		return err
	}
	for _, src := range s.Sources {
		if _, err := orEmpty(src.Inventory).WriteTo(w); err != nil {
			return err
		}
	}
	return nil
}

// Read decodes the output of Write, from this or an older release.
func Read(in io.Reader) (*State, error) {
	r := bufio.NewReaderSize(in, 1<<16)
	head, err := r.ReadString('\n')
	if err != nil {
		return nil, fmt.Errorf("invalid cluster state snapshot: %w", err)
	}
	var version int
	if _, err := fmt.Sscanf(head, "everpage cluster state %d", &version); err != nil {
		return nil, errors.New("invalid cluster state snapshot")
	}
	if version > snapshotVersion {
		return nil, &command.UnknownError{What: "snapshot version", Got: uint64(version), Known: snapshotVersion}
	}
	body, err := r.ReadBytes('\n')
	if err != nil && (version > 1 || !errors.Is(err, io.EOF)) {
		return nil, fmt.Errorf("cluster state snapshot: %w", err)
	}
	s := &State{}
	newer, err := command.DecodeJSON(body, s)
	if newer {
		return nil, &command.UnknownError{What: fmt.Sprintf("field (%v) in a snapshot of version", err), Got: uint64(version)}
	}
	if err != nil {
		return nil, fmt.Errorf("cluster state snapshot: %w", err)
	}
	if version == 1 {
		return s, nil
	}
	if s.Inventory, err = catalog.Read(r); err != nil {
		return nil, fmt.Errorf("cluster state snapshot: %w", err)
	}
	for _, src := range s.Sources {
		if src == nil {
			return nil, errors.New("invalid cluster state snapshot")
		}
		if src.Inventory, err = catalog.Read(r); err != nil {
			return nil, fmt.Errorf("cluster state snapshot: source %s: %w", src.Name, err)
		}
	}
	return s, nil
}

// Encode is like Write into memory.
func (s *State) Encode() ([]byte, error) {
	var b bytes.Buffer
	err := s.Write(&b)
	return b.Bytes(), err
}

// Decode reads what Encode made.
func Decode(b []byte) (*State, error) { return Read(bytes.NewReader(b)) }
