package chunk

import (
	"errors"
	"syscall"
	"testing"

	"everpage/chunk/format"
)

func TestPageIsLostOnlyIfNoCopyCanExist(t *testing.T) {
	local := func(cause error) error { return localFinding(&CorruptError{Err: cause, at: new(format.Prefix)}) }
	corrupt := local(format.ErrChecksum)
	absent := WithFinding(ErrNotHere, NoCopy)
	unreachable := errors.New("connection refused")
	for _, tc := range []struct {
		err  error
		lost bool
	}{
		{&DamagedError{Reason: "redo failed"}, true},
		{&DamagedError{Err: ErrBelowHorizon}, false},
		{JoinCopies(corrupt, absent), true},
		{JoinCopies(absent, absent), false},
		{JoinCopies(corrupt, JoinCopies(corrupt, unreachable)), false},
		{JoinCopies(local(syscall.EMFILE), absent), false},
		{localFinding(&CorruptError{Key: "metadata", Err: format.ErrChecksum}), false},
	} {
		if IsLost(tc.err) != tc.lost {
			t.Errorf("%v: lost is %t", tc.err, !tc.lost)
		}
	}
}
