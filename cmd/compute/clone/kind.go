package clone

import (
	"time"

	"everpage/pageapi"
)

// Kind says what a clone is for. It is fixed at the creation, except that "clone keep" makes a temporary clone ordinary.
type Kind int

const (
	KindOrdinary Kind = iota // a user's server, from "clone create"
	KindStandby              // the same, following the primary
	KindShared               // serves the sessions of the SQL endpoint that name one moment
	KindPrivate              // serves one command
	KindWriter               // serves a branch: see StartWriter
	KindRestore              // a mounted directory on which the user runs a server
)

// policy is how the clones of one kind are managed.
type policy struct {
	lifetime     lifetime
	lease        leasePolicy       // without a disk limit
	limitedAs    pageapi.MountRole // with which it is registered if it has a disk limit; empty: a Request's limit is ignored
	unsorted     unsortedPolicy
	hints        bool // the mount may set hint bits, which a server that replays WAL must not get
	hydrates     bool // it fetches all pages unless it has a limit, because it is meant to stay
	reservesDisk bool // its limit is space that it will take, and not a bound that few reach
	startsOnce   bool // its files are not synced, so its server is never restarted
}

var policies = [...]policy{
	KindOrdinary: {lifetime: untilRemoved, lease: leaseMoment, unsorted: markUnsorted, hints: true},
	KindStandby:  {lifetime: untilRemoved, lease: leaseHistory, unsorted: refuseUnsorted, limitedAs: pageapi.MountStandby, hydrates: true, reservesDisk: true},
	KindShared:   {lifetime: untilIdle, lease: leaseMoment, unsorted: markUnsorted, hints: true},
	KindPrivate:  {lifetime: withCommand, lease: leaseHistoryIfAny, unsorted: hideUnsorted, hints: true},
	KindWriter:   {lifetime: withEndpoint, lease: noLease, unsorted: markUnsorted, limitedAs: pageapi.MountBranch, hints: true, startsOnce: true},
	KindRestore:  {lifetime: untilRemoved, lease: noLease, reservesDisk: true}, // its mount process does the rest
}

func (c *Clone) policy() policy { return policies[c.Kind()] }

// lifetime says when the supervisor removes a clone by itself.
type lifetime int

const (
	untilRemoved lifetime = iota // never
	untilIdle                    // when nobody has used it for a while, and later if it was written to
	withCommand                  // when its command was killed: see claimedFile
	withEndpoint                 // as soon as its SQL endpoint is gone
)

// poll returns how often the end of a lifetime is checked for; 0: never.
func (l lifetime) poll() time.Duration {
	switch l {
	case untilIdle:
		return lookEvery
	case withCommand, withEndpoint:
		return writerPoll
	}
	return 0
}

// leasePolicy says what the keeper's lease retains.
type leasePolicy int

const (
	noLease           leasePolicy = iota // the branch's epoch or the mount's registration retains the pages
	leaseMoment                          // only the clone's LSN, so the horizon can pass it
	leaseHistory                         // also the WAL since then
	leaseHistoryIfAny                    // the same, for commands that go on to other LSNs, but a kept point has no history behind it
)

// kindFields is how clone.json and the JSON output encode a Kind, together with Clone.Dir. At most one is set.
type kindFields struct {
	Shared  bool `json:"shared,omitempty"`
	Once    bool `json:"once,omitempty"`
	Standby bool `json:"standby,omitempty"`
	Writer  bool `json:"writer,omitempty"`
}

func (k Kind) fields() kindFields {
	return kindFields{Shared: k == KindShared, Once: k == KindPrivate, Standby: k == KindStandby, Writer: k == KindWriter}
}

// Kind returns the clone's kind.
func (c *Clone) Kind() Kind {
	switch {
	case c.Dir != "":
		return KindRestore
	case c.Writer:
		return KindWriter
	case c.Standby:
		return KindStandby
	case c.Once:
		return KindPrivate
	case c.Shared:
		return KindShared
	}
	return KindOrdinary
}
