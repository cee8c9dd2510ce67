package pageapi

import (
	"errors"
	"fmt"
	"testing"
)

type missingObject struct{ error }

func (missingObject) ObjectMissing() bool { return true }

func TestReasonsCrossTheWire(t *testing.T) {
	for want, err := range map[Reason]error{
		ArchiveGap:    Errorf(Unavailable, "unknown: %w", WithReason(ArchiveGap, errors.New("invalid \xff text"))),
		ObjectMissing: ReportLost(fmt.Errorf("layer: %w", missingObject{errors.New("gone")})),
		OtherReason:   Errorf(NotFound, "object does not exist"),
	} {
		for way, got := range map[string]error{"call": fromGRPC("a:1", validError(toGRPC(err))), "stream": errorOf(statusOf(err))} {
			if ReasonOf(got) != want || CodeOf(got) != CodeOf(err) {
				t.Errorf("%q arrives by a %s with %v and %v", err, way, ReasonOf(got), CodeOf(got))
			}
		}
	}
}
