//go:build !linux

package process

import (
	"context"
	"errors"
)

// Wait requires Linux.
func (*Process) Wait(context.Context) error { return errors.ErrUnsupported }
