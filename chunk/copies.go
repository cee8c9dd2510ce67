package chunk

import (
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"everpage/chunk/format"
	"everpage/chunk/internal/badblocks"
)

// This file decides whether a page is lost. Its versions may have copies in several places: the local tables, other
// replicas and the object store. When a read fails, each place attaches a Finding to its error, and JoinCopies combines
// them. A single place that cannot tell is enough for the page not to count as lost.

// Finding is what a failed read has established about the copies of a page's versions.
type Finding int

// The findings, in ascending order of precedence.
const (
	NoCopy       Finding = iota // the place has responded, and does not store the versions
	CorruptCopy                 // it stores them, and repeated reads found them corrupt
	Inconclusive                // an intact copy may exist
)

type findingError struct {
	error
	finding Finding
}

func (e *findingError) Unwrap() error { return e.error }

// WithFinding attaches a finding to an error, in place of any that it has.
func WithFinding(err error, f Finding) error { return &findingError{err, f} }

// FindingOf returns the finding of an error. One without is Inconclusive.
func FindingOf(err error) Finding {
	if e, ok := errors.AsType[*findingError](err); ok {
		return e.finding
	}
	return Inconclusive
}

// JoinCopies joins the errors of all places that were asked for the same page. There is at least one, and none is nil.
func JoinCopies(errs ...error) error {
	finding := NoCopy
	for _, err := range errs {
		finding = max(finding, FindingOf(err))
	}
	return WithFinding(errors.Join(errs...), finding)
}

// IsLost reports whether the error of a page read proves that the store cannot produce the page, now or later: either
// its intact versions do not yield it, or all copies of one version are corrupt.
func IsLost(err error) bool {
	if damage, ok := errors.AsType[*DamagedError](err); ok {
		return !errors.Is(damage.Err, ErrBelowHorizon)
	}
	return FindingOf(err) == CorruptCopy
}

// failsChecksum reports whether a local page version was read and is wrong. A read can also fail for want of a file
// descriptor, for example.
func (e *CorruptError) failsChecksum() bool {
	wrong := pebble.IsCorruptionError(e.Err) || errors.Is(e.Err, badblocks.ErrCorrupt) || errors.Is(e.Err, format.ErrChecksum)
	return e.at != nil && wrong
}

// corruptSourceError is the error of a fetch that found only corrupt copies. Its text leaves out the coverage, which is
// beside the point.
type corruptSourceError struct {
	notHere *NotHereError
	cause   error
}

func (e *corruptSourceError) Error() string   { return e.notHere.Key.String() + ": " + e.cause.Error() }
func (e *corruptSourceError) Unwrap() []error { return []error{e.notHere, e.cause} }
