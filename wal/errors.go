package wal

import (
	"errors"
	"fmt"

	"everpage/wal/pg"
)

// ErrMore indicates that the requested bytes, or the rest of the current record, have not been written yet. A later
// call resumes at the same position.
var ErrMore = errors.New("WAL not written yet")

// CorruptError indicates that WAL that must exist is missing or invalid.
type CorruptError struct {
	LSN    pg.LSN // of the record, page or byte at fault
	Reason string
}

func (e *CorruptError) Error() string { return fmt.Sprintf("invalid WAL at %s: %s", e.LSN, e.Reason) }

// EndError indicates the apparent end of WAL: nothing valid follows.
type EndError struct {
	LSN    pg.LSN // where the next record would start
	Reason string // what was found instead
}

func (e *EndError) Error() string { return fmt.Sprintf("WAL ends at %s: %s", e.LSN, e.Reason) }

// IsEnd reports whether err is the clean end of WAL.
func IsEnd(err error) bool {
	_, ok := errors.AsType[*EndError](err)
	return ok
}

// invalidError is what the reader found wrong; whether that is the end or corruption is decided by Reader.judge.
type invalidError struct {
	at     pg.LSN
	reason string
}

func (e *invalidError) Error() string { return fmt.Sprintf("%s at %s", e.reason, e.at) }

func invalid(at pg.LSN, format string, args ...any) error {
	return &invalidError{at: at, reason: fmt.Sprintf(format, args...)}
}
