//go:build !linux

package disk

import (
	"errors"
	"os"
)

// OpenBarriers returns nil: only Linux has syncfs, so each file must be synced.
func OpenBarriers(...string) (Barriers, error) { return nil, nil }

// Sync fails unless there are no barriers, which is all that OpenBarriers returns on this platform.
func (b Barriers) Sync() error {
	if len(b) > 0 {
		return errors.ErrUnsupported
	}
	return nil
}

// Direct reports false: direct I/O is used on Linux only.
func Direct(*os.File, int64) bool { return false }

// DirectBuffer returns an ordinary buffer of n bytes.
func DirectBuffer(n int) []byte { return make([]byte, n) }
