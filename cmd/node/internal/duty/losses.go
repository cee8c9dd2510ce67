package duty

import "errors"

// This file lets a failure say which lineages it leaves unreadable, so that info and doctor need not interpret its text.

// Loss is a part of a lineage that neither a running node nor the uploaded layers have.
type Loss struct {
	Branch      uint32
	Description string
}

// WithLosses attaches losses to err, which is not nil.
func WithLosses(err error, losses ...Loss) error { return &lossError{err, losses} }

// Losses returns those that are attached to Err.
func (s State) Losses() []Loss {
	if e, ok := errors.AsType[*lossError](s.Err); ok {
		return e.losses
	}
	return nil
}

type lossError struct {
	error
	losses []Loss
}

func (e *lossError) Unwrap() error { return e.error }
