//go:build !linux

package datadir

import (
	"errors"
	"os"
)

// become requires per-thread credentials, which only Linux has.
func (o *Owner) become() error {
	return errors.New("switching users is only supported on Linux; run the command as that user")
}

func preallocate(*os.File, int64) error { return errors.ErrUnsupported }

func startWriteback(*os.File, int64, int64) {}

func syncData(f *os.File) error { return f.Sync() }
