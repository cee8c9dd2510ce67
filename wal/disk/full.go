package disk

import (
	"errors"
	"syscall"
)

// IsFull reports whether an error is due to a full file system or an exhausted quota.
func IsFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}
