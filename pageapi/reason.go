package pageapi

import (
	"errors"

	"google.golang.org/grpc/status"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Reason distinguishes the errors on which a client acts. Like the code, it is preserved across the wire.
type Reason = pb.Reason

// Reasons, as documented in types.proto.
const (
	OtherReason   = pb.Reason_REASON_OTHER
	ObjectMissing = pb.Reason_REASON_OBJECT_MISSING
	ArchiveGap    = pb.Reason_REASON_ARCHIVE_GAP
	LoginRefused  = pb.Reason_REASON_LOGIN_REFUSED
	OtherSystem   = pb.Reason_REASON_OTHER_SYSTEM
)

type reasonError struct {
	error
	reason Reason
}

func (e *reasonError) Unwrap() error { return e.error }

// storeError is an error of the object store, whose package clients do not import.
type storeError interface {
	error
	ObjectMissing() bool
}

// WithReason adds a reason to an error, without a change to its text.
func WithReason(reason Reason, err error) error { return &reasonError{err, reason} }

// ReasonOf returns the reason of an error.
func ReasonOf(err error) Reason {
	if e, ok := errors.AsType[*reasonError](err); ok {
		return e.reason
	}
	if e, ok := errors.AsType[storeError](err); ok && e.ObjectMissing() {
		return ObjectMissing
	}
	return OtherReason
}

// StatusWithReason adds a reason to the status of a failed call.
func StatusWithReason(s *status.Status, reason Reason) *status.Status {
	detailed, err := s.WithDetails(&pb.ErrorReason{Reason: reason})
	if err != nil { // the code is OK
		return s
	}
	return detailed
}

func reasonOfStatus(s *status.Status) Reason {
	for _, detail := range s.Details() {
		if d, ok := detail.(*pb.ErrorReason); ok {
			return d.Reason
		}
	}
	return OtherReason
}
