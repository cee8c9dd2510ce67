package store

import (
	"context"
	"errors"
	"fmt"
)

// IsDamage reports whether an error says that an object is missing or corrupt, and not merely that a request failed.
func IsDamage(err error) bool { return errors.Is(err, ErrNotExist) || errors.Is(err, ErrCorrupt) }

// damageAttempts is how often an object must appear damaged. One response may be corrupted in transit.
const damageAttempts = 3

// CheckObject checks that an object exists, has at least size bytes, and passes verify unless that is nil. Its error
// satisfies IsDamage only if repeated attempts agree. A transfer that ends early is no damage if the size is right.
func CheckObject(ctx context.Context, s Store, name string, size int64, verify func() error) (err error) {
	for range damageAttempts {
		err = checkOnce(ctx, s, name, size, verify)
		if !IsDamage(err) && !errors.Is(err, ErrTruncated) {
			break
		}
	}
	return err
}

func checkOnce(ctx context.Context, s Store, name string, size int64, verify func() error) error {
	info, err := s.Stat(ctx, name)
	switch {
	case err != nil:
		return err
	case info.Size < size:
		return &Error{Op: "stat", Name: name, Kind: ErrCorrupt, Err: fmt.Errorf("it has %d bytes, expected at least %d", info.Size, size)}
	case verify == nil:
		return nil
	}
	return verify()
}

// FrameSize is the unit in which an encrypted object is authenticated. A corrupt frame fails every read that overlaps it.
const FrameSize = frameSize

// CheckDecrypted fails if s returns an object still encrypted, which makes an intact object look corrupt. That happens on
// a node without keys, until it notices that others encrypt. Real corruption is no error here.
func CheckDecrypted(ctx context.Context, s Store, name string) error {
	b, err := ReadAll(ctx, s, name, 0, int64(len(cryptMagic)))
	if errors.Is(err, ErrCorrupt) {
		return nil
	}
	if string(b) == cryptMagic {
		return &Error{Op: "get", Name: name, Kind: ErrKey}
	}
	return err
}
