package session

import (
	"errors"
	"testing"
)

func TestReasonForAStopReplacesTheBrokenConnection(t *testing.T) {
	broken := errors.New("conn closed")
	full := errors.New("disk full")
	if err := JoinClose(broken, errors.Join(&StoppedError{Cause: full})); err.Error() != "disk full" || !errors.Is(err, full) {
		t.Errorf("got %q, want only the reason", err)
	}
	if err := JoinClose(broken, full); !errors.Is(err, broken) || !errors.Is(err, full) {
		t.Errorf("got %q, want both errors", err)
	}
}
