package pageapi

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"everpage/pageapi/datadir"
)

// This file turns the reports of nodes into proven damage. A node reports a page as lost if it cannot produce it from
// any copy. That is not yet a proof, since another replica may have a later image or a newer redo. A client returns
// datadir.ErrPageLost only if all replicas report the same page.

// ReportLost makes the error with which Pages reports that a requested page is lost. Its code is Corrupt.
func ReportLost(cause error) error { return &Error{Corrupt, &markedError{cause, errReportedLost}} }

// IsLost reports whether a read has failed because a replica has lost a page. Other replicas may still have it.
func IsLost(err error) bool { return errors.Is(err, errReportedLost) }

// The marks of an error on its way to the caller.
var (
	errReportedLost = errors.New("a replica reports a lost page")
	errLostOnAll    = errors.New("all replicas report a lost page")
)

// markedError is an error that also matches mark, without a change to its text.
type markedError struct {
	error
	mark error
}

func (e *markedError) Unwrap() []error { return []error{e.error, e.mark} }

// unconfirmedError is a report of a lost page, with the names of the replicas that have not made one.
type unconfirmedError struct {
	error
	nodes []string
}

func (e *unconfirmedError) Unwrap() error { return e.error }

// nameUnconfirmed adds to a report of a lost page which replicas are not among its reporters.
func (r *route) nameUnconfirmed(err error, reporters []*node) error {
	if !errors.Is(err, errReportedLost) {
		return err
	}
	var names []string
	for _, member := range r.shardMap.Nodes {
		isMember := func(n *node) bool { return n.address == member.Address }
		if slices.ContainsFunc(r.replicas, isMember) && !slices.ContainsFunc(reporters, isMember) {
			names = append(names, member.Name)
		}
	}
	if len(names) == 0 {
		return err
	}
	return &unconfirmedError{err, names}
}

// concludeLoss tells the caller of a read of some blocks what its error proves. A report does not say which block it
// concerns, so it takes a read of a single one.
func concludeLoss(err error, blocks int) error {
	switch {
	case !errors.Is(err, errReportedLost):
		return err
	case blocks > 1:
		return &markedError{err, datadir.ErrSomePageLost}
	case errors.Is(err, errLostOnAll):
		return &markedError{err, datadir.ErrPageLost}
	}
	if e, ok := errors.AsType[*unconfirmedError](err); ok {
		return fmt.Errorf(`%w; node %s did not confirm that, and may still have the page: start it, or mend what "everpage doctor" reports, `+
			`and try again; if a node is gone for good, run "everpage node remove NAME"`, err, strings.Join(e.nodes, " and node "))
	}
	return fmt.Errorf("%w; not every replica has confirmed that, so one may still have the page: try again", err)
}
