package stream

import (
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/wal"
	"everpage/wal/pg"
)

// Reasons for refusing to stream from a server, in addition to ErrStandby and ErrWALLevel.
var (
	ErrSystem     = errors.New("the server is a different database cluster")
	ErrMajor      = errors.New("server has a different major version")
	ErrSegment    = errors.New("server has a different WAL segment size")
	ErrTimeline   = errors.New("server is not on a descendant of the history's timeline")
	ErrBehind     = errors.New("server's WAL ends before the WAL already received")
	ErrDiverged   = errors.New("server's WAL differs from the WAL already received")
	ErrWALRemoved = errors.New("server has removed required WAL")
	ErrShutdown   = errors.New("server shut down")
	ErrSilent     = errors.New("server does not respond")
	ErrStalled    = errors.New("timed out storing received WAL")
)

// refusals end Run: no retry mends them without someone's decision.
var refusals = []error{ErrSystem, ErrMajor, ErrSegment, ErrTimeline, ErrBehind, ErrDiverged, ErrWALRemoved, ErrWALLevel, ErrSlotMissing, ErrSlotLost, ErrSlotLogical,
	ErrUnsupported, ErrConninfo, ErrNotFollowed}

// Refused reports whether an error is permanent: another cluster, diverged WAL, a gap, or WAL that a sink found invalid
// or different from what it holds.
func Refused(err error) bool {
	_, corrupt := errors.AsType[*wal.CorruptError](err)
	_, diverged := errors.AsType[*wal.DivergedError](err)
	return corrupt || diverged || slices.ContainsFunc(refusals, func(r error) bool { return errors.Is(err, r) })
}

// EndOfTimeline ends a Run when the primary has switched to another timeline, as after a promotion. All WAL of Timeline
// up to min(Switch, End) is held and durable. What is held beyond Switch is not part of the new timeline.
type EndOfTimeline struct {
	Timeline pg.TimelineID // the one that was followed
	End      pg.LSN        // end of its WAL in the sink
	Switch   pg.LSN        // where the primary's history left it
	Next     pg.TimelineID // the one that follows it in the primary's history
	Newest   pg.TimelineID // the one the primary is on
	History  wal.History   // of Newest, as the primary has it
}

// NextHistory returns the history of the timeline that follows.
func (e *EndOfTimeline) NextHistory() (wal.History, bool) {
	for i, p := range e.History.Parents {
		if p.Timeline == e.Timeline && p.Switch == e.Switch {
			h := wal.History{Timeline: e.Next, Parents: e.History.Parents[: i+1 : i+1]}
			return h, h.Check() == nil && e.History.Member(e.Next)
		}
	}
	return wal.History{}, false
}

func (e *EndOfTimeline) Error() string {
	s := fmt.Sprintf("timeline %d ended at %s with a switch to timeline %d", e.Timeline, e.Switch, e.Next)
	if e.End > e.Switch {
		s += fmt.Sprintf("; the WAL received from there to %s is on no other timeline", e.End)
	}
	return s
}

// SinkError is a failure to store received WAL. The connection was closed, so that the server does not wait for
// acknowledgements.
type SinkError struct {
	Op  string // resume, read, append or flush
	Err error
}

func (e *SinkError) Error() string { return "received WAL: " + e.Op + ": " + e.Err.Error() }

// Unwrap returns the cause.
func (e *SinkError) Unwrap() error { return e.Err }

// adviseSlot adds the next step to an error that says that our slot is gone.
func adviseSlot(slot string, from pg.LSN, err error) error {
	if !errors.Is(err, ErrSlotMissing) {
		return err
	}
	return fmt.Errorf("%w; WAL may be missing from %s on: recreate the slot with %s and check whether the server still has that WAL", err, from, CreateSlotSQL(slot))
}

// explainStream finds out why the server ended or refused the stream.
func explainStream(slot string, from pg.LSN, err error) error {
	var pe *pgconn.PgError
	if !errors.As(err, &pe) {
		return err
	}
	switch pe.Code {
	case codeUndefinedObject:
		return adviseSlot(slot, from, fmt.Errorf("slot %s: %w: %w", slot, ErrSlotMissing, err))
	case codeObjectInUse:
		return fmt.Errorf("slot %s: %w: %w", slot, ErrSlotActive, err)
	case codeUndefinedFile:
		return fmt.Errorf("%w from %s: %w", ErrWALRemoved, from, err)
	case codeNotInState:
		if pe.Routine == "StartReplication" {
			return fmt.Errorf("slot %s: %w: %w", slot, ErrSlotLogical, err)
		}
		return fmt.Errorf("slot %s: %w: %w", slot, ErrSlotLost, err)
	case codeAdminShutdown, codeCrashShutdown, codeCannotConnectNow:
		return fmt.Errorf("%w: %w", ErrShutdown, err)
	}
	if pe.Routine == "StartReplication" {
		return fmt.Errorf("%w: %w", ErrDiverged, err)
	}
	return err
}
