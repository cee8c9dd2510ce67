//go:build !linux

package disk

import (
	"errors"
	"os"
)

// Allocate fails, as it does on Linux for a file system that cannot reserve space.
func Allocate(*os.File, int64, int64, bool) error { return errors.ErrUnsupported }

// SyncData makes a file durable.
func SyncData(f *os.File) error { return f.Sync() }

// StartWriteback does nothing on this platform.
func StartWriteback(*os.File, int64, int64) {}

// Uncache does nothing on this platform.
func Uncache(*os.File) {}

// PunchHole is not supported.
func PunchHole(*os.File, int64, int64) error { return errors.ErrUnsupported }
