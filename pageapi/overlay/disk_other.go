//go:build !linux

package overlay

import (
	"errors"
	"syscall"
	"time"
)

func (d rootDisk) rename(from, to string) error { return d.Rename(from, to) }

// Special files, times and early writeback matter only to a mount, which requires Linux.

func (rootDisk) mknod(string, uint32) error                 { return errors.ErrUnsupported }
func (rootDisk) chtimes(string, time.Time, time.Time) error { return errors.ErrUnsupported }
func (rootFile) chtimes(time.Time, time.Time) error         { return errors.ErrUnsupported }
func (rootFile) writeBack() error                           { return nil }
func timesOf(*syscall.Stat_t) times                         { return times{} }
func (times) storeIn(*syscall.Stat_t)                       {}

func (f rootFile) writebackError() error { return nil }

func (rootFile) disableReadAhead() {}
