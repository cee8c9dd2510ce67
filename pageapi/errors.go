package pageapi

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"unicode/utf8"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Code classifies an error for clients and for the command line's exit code.
type Code = pb.Code

// Error codes, as documented in types.proto.
const (
	OK          = pb.Code_CODE_OK
	Internal    = pb.Code_CODE_INTERNAL
	Invalid     = pb.Code_CODE_INVALID
	NotFound    = pb.Code_CODE_NOT_FOUND
	OutOfWindow = pb.Code_CODE_OUT_OF_WINDOW
	Unavailable = pb.Code_CODE_UNAVAILABLE
	Corrupt     = pb.Code_CODE_CORRUPT
	WrongOwner  = pb.Code_CODE_WRONG_OWNER
	Exhausted   = pb.Code_CODE_EXHAUSTED
	MainMoved   = pb.Code_CODE_MAIN_MOVED
	Denied      = pb.Code_CODE_DENIED
)

// Error is an error with a [Code]. Both the code and the message are preserved across the wire.
type Error struct {
	Code Code
	Err  error
}

func (e *Error) Error() string { return e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

// AmbiguousTargetError is the cause of NotFound for a target that is not on main, but on several other lineages.
type AmbiguousTargetError string

func (e AmbiguousTargetError) Error() string { return string(e) }

// ReplayError is the cause of Unavailable for a target that depends on WAL which the node has yet to replay. The caller
// can try again.
type ReplayError struct {
	Branch   uint32 // the lineage that is being replayed, which may be an ancestor of the target's
	Replayed pg.LSN
	End      pg.LSN // the WAL reaches at least this far
	Growing  bool   // the primary is sending more, and End covers all that the node had received
}

func (e *ReplayError) Error() string {
	if e.End <= e.Replayed {
		return fmt.Sprintf("the node has not yet read the WAL of lineage %d after %s", e.Branch, e.Replayed)
	}
	return fmt.Sprintf("the WAL of lineage %d has been replayed only up to %s of %s", e.Branch, e.Replayed, e.End)
}

// Errorf formats an error with a code.
func Errorf(code Code, format string, args ...any) error {
	return &Error{code, fmt.Errorf(format, args...)}
}

// CodeOf returns the code of the outermost [Error] in err's chain, Unavailable for an expired context, and otherwise
// Internal.
func CodeOf(err error) Code {
	if err == nil {
		return OK
	}
	var e *Error
	switch {
	case errors.As(err, &e):
		return e.Code
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return Unavailable
	}
	return Internal
}

func statusOf(err error) *pb.Status {
	if err == nil {
		return &pb.Status{}
	}
	return &pb.Status{Code: CodeOf(err), Message: pg.ValidText(err.Error()).(string), Lost: errors.Is(err, errReportedLost), Reason: ReasonOf(err)}
}

func errorOf(s *pb.Status) error {
	if s.GetCode() == OK {
		return nil
	}
	cause := WithReason(s.Reason, errors.New(s.Message))
	if s.Code == Corrupt && s.Lost {
		return ReportLost(cause)
	}
	return &Error{s.Code, cause}
}

var grpcCodes = map[Code]codes.Code{
	Internal: codes.Internal, Invalid: codes.InvalidArgument, NotFound: codes.NotFound, OutOfWindow: codes.OutOfRange,
	Unavailable: codes.Unavailable, Corrupt: codes.DataLoss, WrongOwner: codes.FailedPrecondition, Exhausted: codes.ResourceExhausted, MainMoved: codes.Aborted,
	Denied: codes.PermissionDenied,
}

// validError makes the text of an error UTF-8, which gRPC would change without a word.
func validError(err error) error {
	s, ok := status.FromError(err)
	if !ok || utf8.ValidString(s.Message()) {
		return err
	}
	valid := s.Proto()
	valid.Message = pg.Text(s.Message())
	return status.ErrorProto(valid)
}

// toGRPC makes a unary call's error.
func toGRPC(err error) error {
	if err == nil {
		return nil
	}
	s := status.New(grpcCodes[CodeOf(err)], err.Error())
	if _, ambiguous := errors.AsType[AmbiguousTargetError](err); ambiguous {
		s, _ = s.WithDetails(&pb.AmbiguousTarget{}) // fails only for the code OK
	}
	if e, ok := errors.AsType[*ReplayError](err); ok {
		s, _ = s.WithDetails(&pb.Replaying{Branch: e.Branch, ReplayedLsn: uint64(e.Replayed), EndLsn: uint64(e.End), Growing: e.Growing})
	}
	return StatusWithReason(s, ReasonOf(err)).Err()
}

// dialError is how gRPC wraps what the system said of a connection.
var dialError = regexp.MustCompile(`^connection error: desc = "(?:transport: )?(?:Error while dialing: )?(.*)"$`)

// errTimeout is the error for a node that had not responded when the client stopped waiting.
func errTimeout(address string) *Error {
	return &Error{Unavailable, fmt.Errorf("node %s did not respond in time", address)}
}

// errQueued is the error of a request whose context ended while it waited for another request's answer.
func errQueued(cause error) error {
	return Errorf(Unavailable, "no node has answered an earlier request yet: %w", cause)
}

// fromGRPC turns what a call returned into an Error, naming the node that was called.
func fromGRPC(address string, err error) error {
	if err == nil {
		return nil
	}
	s, ok := status.FromError(err)
	if errors.Is(err, context.DeadlineExceeded) {
		return errTimeout(address)
	}
	if !ok {
		return Errorf(CodeOf(err), "%s: %w", address, err)
	}
	for _, detail := range s.Details() {
		switch d := detail.(type) {
		case *pb.AmbiguousTarget:
			return &Error{NotFound, AmbiguousTargetError(s.Message())}
		case *pb.Replaying:
			return &Error{Unavailable, &ReplayError{Branch: d.Branch, Replayed: pg.LSN(d.ReplayedLsn), End: pg.LSN(d.EndLsn), Growing: d.Growing}}
		}
	}
	e := errorOfStatus(address, s)
	return &Error{e.Code, WithReason(reasonOfStatus(s), e.Err)}
}

func errorOfStatus(address string, s *status.Status) *Error {
	switch s.Code() {
	case codes.Unavailable:
		return &Error{Unavailable, fmt.Errorf("node %s: %s", address, dialError.ReplaceAllString(s.Message(), "$1"))}
	case codes.DeadlineExceeded, codes.Canceled:
		return errTimeout(address)
	case codes.Unimplemented:
		return &Error{Invalid, fmt.Errorf("node %s does not support this call: %s", address, s.Message())}
	}
	for code, g := range grpcCodes {
		if g == s.Code() {
			return &Error{code, errors.New(s.Message())}
		}
	}
	return &Error{Internal, fmt.Errorf("node %s: %s", address, s.Message())}
}
