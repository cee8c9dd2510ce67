package follow

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/survey"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// This file reports the follower's state to clients and to the duty board.
//
// reporter.mu is a leaf lock. Warnings are appended or dropped but never modified, so a copy of the slice can be read
// without it.

// The values of Status.State.
const (
	StateDetached   = "detached"
	stateConnecting = survey.Connecting
	stateImporting  = "importing"
	stateCatching   = "catching up"
	StateStreaming  = "streaming"
	stateWaiting    = "waiting" // for a retry or for another node
	StateStopped    = "stopped" // intervention is required; reads continue
)

// reporter holds the part of Status that the other types report.
type reporter struct {
	log *slog.Logger

	mu   sync.Mutex
	last Status // only the state with its details, Warnings, ImportDone and ImportTotal are set
}

func (r *reporter) update(change func(*Status)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.last)
}

func (r *reporter) get() Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.last
}

func (r *reporter) set(state, message string) { r.setFailed(state, message, nil) }

// setFailed is like set for a state that an error has caused.
func (r *reporter) setFailed(state, message string, cause error) {
	r.update(func(s *Status) { s.State, s.Message, s.Cause, s.Feeder = state, message, cause, "" })
}

// setFed reports that the node takes its WAL from the one at an address.
func (r *reporter) setFed(address string) {
	r.update(func(s *Status) {
		s.State, s.Message, s.Cause, s.Feeder = StateStreaming, "from node "+address, nil, address
	})
}

func (r *reporter) streaming() bool { return r.get().State == StateStreaming }

func (r *reporter) warn(text string) {
	const maxWarnings = 20
	r.log.Warn(text)
	r.update(func(s *Status) {
		if len(s.Warnings) < maxWarnings && !slices.Contains(s.Warnings, text) {
			s.Warnings = append(s.Warnings, text)
		}
	})
}

// Warn logs a warning, and shows it in Status until all history is removed.
func (f *Follower) Warn(text string) { f.status.warn(text) }

// Status is the state and progress of a Follower.
type Status struct {
	State   string // one of the constants above; Message gives the reason
	Message string
	Cause   error  // of waiting or having stopped, if it is known
	Remedy  string // if the reason is a server that is not followed
	Feeder  string // address of the node from which this one takes its WAL

	Primary          string // address and user, without secrets
	Kind             pg.ServerKind
	Major            pg.Major
	SystemIdentifier uint64
	Timeline         pg.TimelineID
	Slot             string // empty if the primary's mount sends the WAL

	PrimaryEnd pg.LSN // last reported end of the primary's WAL; 0 while another node feeds this one
	Received   pg.LSN
	Durable    pg.LSN // synced in the spool; only this may be acknowledged
	Readable   pg.LSN // every record that ends at or below it is ingested
	Stored     pg.LSN // durable in the page store
	Consistent pg.LSN // first readable LSN; 0 until the base backup is consistent
	Beginning  bool   // the LSNs are those of a new history, which is not main yet

	ImportDone, ImportTotal int64 // bytes of the base backup
	Records                 uint64
	Rate                    float64 // bytes of WAL ingested per second
	Warnings                []string
	Unredone                []string // the subset of Warnings about records that cannot be redone
}

// Status returns the current status. Its parts are read one after another, not as a snapshot.
func (f *Follower) Status() Status {
	s, st := f.status.get(), f.control.view()
	s.Primary, s.Major, s.SystemIdentifier, s.Timeline, s.Slot = st.Primary, st.Major, st.SystemIdentifier, st.Timeline, st.Slot
	if st.Sender != "" {
		s.Slot = ""
	}
	s.Kind, s.Records, s.Rate = st.Kind, f.ingester.records.Load(), f.ingester.rate.perSecond()
	s.Warnings = slices.Concat(s.Warnings, f.Host.Warnings(f.cluster.State()), f.Slots.warnings(f.opt.SlotGrace))
	branch := st.Branch
	s.Beginning = st.Phase.addsHistory()
	if s.Beginning { // report the progress of the new history, not that of main
		if branch = f.control.inUse(); branch == st.Branch {
			branch = 0
		}
	}
	progress, ok := f.store.Progress(branch)
	if ok {
		durable, _ := f.store.Durable(branch)
		s.Readable, s.Consistent, s.Stored = progress.Readable, progress.Consistent, durable.Resume
		s.Unredone = f.ingester.unredone.warnings(&progress)
		s.Warnings = append(s.Warnings, s.Unredone...)
		if s.State == StateStreaming && progress.Consistent == 0 {
			s.State = stateCatching
		}
	}
	if w := f.feeding.Load(); w != nil {
		s.Received, s.Durable = w.spool.Written(), w.spool.Durable()
		if s.Feeder == "" { // otherwise the report dates from when the node had a slot
			s.PrimaryEnd = w.receiver.Status().ServerEnd
		}
		if progress := w.acceptor.progress(); progress != nil && s.Feeder == "" {
			s.PrimaryEnd = max(progress.End, s.Received)
		}
		if s.State == StateStopped {
			s.Remedy = f.remedyFor(w.receiver.Status().Err)
		}
	}
	if err := f.store.Stats().WriteErr; err != nil {
		s.Warnings = append(s.Warnings, "could not write to the page store: "+err.Error())
	}
	return s
}

// remedyFor is empty unless the receiver's error is about a server that is not followed. One on another timeline may be a
// restore that is about to be followed.
func (f *Follower) remedyFor(err error) string {
	if j := bestJudgment(err); j != nil {
		return j.remedy()
	}
	if errors.Is(err, stream.ErrBehind) || errors.Is(err, stream.ErrDiverged) {
		return outdatedRemedy(f.cluster.State())
	}
	return ""
}

// Behind explains why an LSN is not readable yet. An lsn of 0 stands for the consistency point.
func (f *Follower) Behind(branch uint32, lsn pg.LSN) string {
	if at, left := f.cluster.State().MainLeft(branch); left {
		return fmt.Sprintf("the primary left lineage %d at %s, and the lineage's WAL was received only up to %s", branch, at, f.applied(branch))
	}
	s := f.Status()
	primary, received, readable := s.PrimaryEnd, s.Received, s.Readable
	switch {
	case s.State == StateDetached:
		return fmt.Sprintf("no primary is attached, and the history ends at %s", readable)
	case s.State == stateImporting:
		return "the base backup is still being imported"
	case lsn == 0:
		return fmt.Sprintf("WAL has been ingested only up to %s, and the base backup is not yet consistent (%s)", readable, s.State)
	case received >= lsn:
		return fmt.Sprintf("the WAL was received, but has been ingested only up to %s", readable)
	case s.Feeder != "": // a fed node does not know how far the primary is
		return fmt.Sprintf("WAL has been received only up to %s, %s", received, s.Message)
	case s.State == StateStreaming && primary < lsn:
		return fmt.Sprintf("the primary itself has written WAL only up to %s", primary)
	case s.State == StateStreaming:
		return fmt.Sprintf("the primary has written the WAL, but it has been received only up to %s", received)
	}
	return fmt.Sprintf("the primary is not streaming (%s), and WAL has been received up to %s", s.Message, received)
}

// receiverState updates the status when the receiver's state changes.
func (f *Follower) receiverState(st target, s stream.Status) {
	switch s.State {
	case stream.Streaming:
		if s.Server.Timeline == st.Timeline {
			f.contact.reached(st.Place, s.Server) // before the first acknowledgement
		}
		f.log.Info("streaming", "from", s.Server.Position, "timeline", s.Server.Timeline)
		f.status.set(StateStreaming, "")
		f.Config.Trigger()
	case stream.Waiting:
		text := s.Err.Error() + passwordHint(f.opt.Recovered, s.Err)
		f.log.Warn("the primary is not streaming", "error", text, "failures", s.Failures)
		f.status.setFailed(stateWaiting, text, s.Err)
	}
}

// passwordHint explains an authentication failure after a recovery, since the object store holds no passwords.
func passwordHint(recovered bool, err error) string {
	if !recovered || !errors.Is(err, stream.ErrPassword) {
		return ""
	}
	return "; this cluster was recovered from the object store, which stores no passwords: " +
		"attach again with a password, or provide it to the node in PGPASSWORD or a .pgpass file"
}

// primaryUp reports whether the primary is running although a new connection to it has failed with err.
func (f *Follower) primaryUp(err error) bool {
	w := f.feeding.Load()
	// A node that gets its WAL from a peer is in StateStreaming even while the primary is down.
	return w != nil && w.receiver.Status().State == stream.Streaming || f.status.streaming() && !stream.Passing(err)
}

// RecordEnd returns the end of the last complete record, if the WAL received for a lineage reaches lsn but the record
// that contains lsn is incomplete. Otherwise it returns lsn. Only complete records become readable.
func (f *Follower) RecordEnd(branch uint32, lsn pg.LSN) pg.LSN {
	w := f.feeding.Load()
	if w == nil || w.st.Branch != branch || w.spool.Written() < lsn || w.spool.Durable() >= lsn {
		return lsn
	}
	durable, err := w.spool.Sync()
	if err != nil {
		return lsn
	}
	return min(durable, lsn)
}

// WatchDuties reports the follower's state to the duty board until ctx ends.
func (f *Follower) WatchDuties(ctx context.Context) error {
	board, before := f.opt.Duties, ""
	var lineage uint32
	for retry.Sleep(ctx, retry.UntilTick(time.Second)) == nil {
		s, st := f.status.get(), f.control.view()
		if st.Branch != lineage && s.State == StateStreaming { // a failure so far was that of another server
			board.Forget(duty.Follow, "")
			lineage = st.Branch
		}
		switch state := s.State; {
		case state == StateDetached, st.Phase.awaits():
			board.Forget(duty.Follow, "")
		case state == stateWaiting, state == StateStopped:
			board.Report(duty.Follow, "", errors.New(s.Message))
		case state != stateConnecting && state == before: // a retry that streams only briefly is not a success
			board.Report(duty.Follow, "", nil)
		}
		before = s.State
		f.Archiver.reportTails()
		f.Archiver.reportHelpers()
	}
	return context.Cause(ctx)
}

// LacksSender reports whether the node only waits for the mount of "everpage primary".
func (s Status) LacksSender() bool { return errors.Is(s.Cause, errNoSender) }
