package pgtest

import (
	"context"
	"fmt"
	"time"
)

// ShiftClock restarts the server with a clock that is ahead of this machine's by an offset, in whole seconds. The offset
// may be negative, and 0 corrects the clock. It lasts across further restarts.
func (s *Server) ShiftClock(ctx context.Context, offset time.Duration) error {
	s.clockEnv = nil
	if offset != 0 {
		preload, err := preloadFaketime()
		if err != nil {
			return err
		}
		s.clockEnv = []string{preload, fmt.Sprintf("FAKETIME=%+d", offset/time.Second), "DONT_FAKE_MONOTONIC=1"}
	}
	return s.Restart(ctx)
}
