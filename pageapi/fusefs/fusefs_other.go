//go:build !linux

package fusefs

import (
	"context"
	"errors"

	"everpage/pageapi/datadir"
	"everpage/pageapi/overlay"
)

var errRequiresLinux = errors.New("mounting a data directory requires Linux")

// FS is a mounted overlay, which exists only on Linux.
type FS struct{}

// Mount fails.
func Mount(context.Context, datadir.BlockReader, Options) (*FS, error) { return nil, errRequiresLinux }

// Wait fails.
func (*FS) Wait() error { return errRequiresLinux }

// Abort fails.
func Abort(string) error { return errRequiresLinux }

// Dir returns nil.
func (*FS) Dir() *overlay.Dir { return nil }

// Go does nothing.
func (*FS) Go(func(context.Context)) {}

// IsMounted returns false.
func IsMounted(string) bool { return false }

// IsMountPoint fails.
func IsMountPoint(string) (bool, error) { return false, errRequiresLinux }

// AdmitsRoot returns false.
func AdmitsRoot() bool { return false }

// Users returns nil.
func Users(string, ...string) []int { return nil }

// HasOtherLabel returns false.
func HasOtherLabel(string, string) bool { return false }
