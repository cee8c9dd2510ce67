//go:build !linux

package datadir

import "errors"

// become requires per-thread credentials, which only Linux has.
func (o *Owner) become() error {
	return errors.New("switching users is only supported on Linux; run the command as that user")
}
