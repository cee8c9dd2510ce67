package session

import "errors"

// StoppedError is the reason why a temporary server was stopped while it was in use.
type StoppedError struct{ Cause error }

func (e *StoppedError) Error() string { return e.Cause.Error() }

func (e *StoppedError) Unwrap() error { return e.Cause }

// JoinClose combines the error of reading from temporary servers with that of closing them. If one had been stopped, the
// reader has only seen its connection break, so the reason for the stop replaces the reader's error.
func JoinClose(readErr, closeErr error) error {
	if _, stopped := errors.AsType[*StoppedError](closeErr); stopped {
		return closeErr
	}
	return errors.Join(readErr, closeErr)
}
