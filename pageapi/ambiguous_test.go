package pageapi

import (
	"errors"
	"testing"
)

func TestAmbiguousTargetKeepsItsType(t *testing.T) {
	for want, cause := range map[bool]error{true: AmbiguousTargetError("text"), false: errors.New("text")} {
		err := fromGRPC("node", toGRPC(&Error{NotFound, cause}))
		if _, got := errors.AsType[AmbiguousTargetError](err); got != want || CodeOf(err) != NotFound || err.Error() != "text" {
			t.Errorf("%T arrived as %#v", cause, err)
		}
	}
}
