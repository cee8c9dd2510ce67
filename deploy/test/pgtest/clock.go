package pgtest

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"
)

// ShiftClock restarts the server with a clock that is ahead of this machine's by an offset, in whole seconds. The offset
// may be negative, and 0 corrects the clock. It lasts across further restarts.
func (s *Server) ShiftClock(ctx context.Context, offset time.Duration) error {
	s.clockEnv = nil
	if offset != 0 {
		found, _ := filepath.Glob("/usr/lib/*/faketime/libfaketime.so.1") // the pattern is valid
		if len(found) == 0 {
			return errors.New(`libfaketime is not installed: run "make servers"`)
		}
		s.clockEnv = []string{"LD_PRELOAD=" + found[0], fmt.Sprintf("FAKETIME=%+d", offset/time.Second), "DONT_FAKE_MONOTONIC=1"}
	}
	return s.Restart(ctx)
}
