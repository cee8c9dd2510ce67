package pageapi

import (
	"errors"
	"math"
	"time"

	"everpage/wal/retry"
)

// This file is the retry policy of reads. It does no I/O and reads no clock: classify says what kind of failure an error
// is, and a decide method says what follows. The loops in retry.go carry out the decisions.
//
// There are two scopes, because all pages of one call must come from one branch and one LSN:
//
//   - chunkPolicy governs the blocks of one chunk. It goes through the chunk's replicas in rounds.
//   - callPolicy governs the call as a whole. It starts over when main has moved, and waits out an outage.

// failureKind says what a failed attempt means for the next one.
type failureKind uint8

const (
	permanent   failureKind = iota // every replica would respond the same: NotFound, OutOfWindow, Invalid
	mainMoved                      // main is no longer the branch that the request names
	wrongOwner                     // the node does not store the chunk
	lagging                        // the node is up, but has not reached the LSN or did not respond in time
	overloaded                     // the node is at its limit of requests or memory
	damaged                        // the node's data, or its response, is wrong: Corrupt, Internal
	denied                         // the node does not accept the caller's role; another node may
	unreachable                    // there is no connection, or no node to connect to
	unowned                        // the shard map has no replica of the chunk, so no restart of a node brings it back
)

// connState says whether the failure was that of the connection.
type connState uint8

const (
	connIntact connState = iota // the node responded, or the client stopped waiting
	connBroken                  // a new connection failed
	connStale                   // a connection from an earlier request failed: the node may have restarted since
)

// failure is a classified error.
type failure struct {
	err  error
	code Code
	kind failureKind
	conn connState
}

// transportError marks the failure of a connection or stream, as opposed to an error that a node sent over it.
type transportError struct {
	err    error // has a Code, and names the node
	reused bool  // the connection had served an earlier request
}

func (e *transportError) Error() string { return e.err.Error() }
func (e *transportError) Unwrap() error { return e.err }

// laggingError marks an Unavailable error of a node that is up, so that waiting may help.
type laggingError struct{ err error }

func (e *laggingError) Error() string { return e.err.Error() }
func (e *laggingError) Unwrap() error { return e.err }

// errNoReplica marks the Unavailable error for a shard that no member serves.
var errNoReplica = errors.New("has no complete replica")

// classify is the only place that interprets an error for retries. err is not nil.
func classify(err error) failure {
	f := failure{err: err, code: CodeOf(err)}
	switch f.code {
	case NotFound, OutOfWindow, Invalid:
		f.kind = permanent
	case MainMoved:
		f.kind = mainMoved
	case WrongOwner:
		f.kind = wrongOwner
	case Exhausted:
		f.kind = overloaded
	case Corrupt, Internal:
		f.kind = damaged
	case Denied:
		f.kind = denied
	default:
		f.kind = unreachable
		if _, ok := errors.AsType[*laggingError](err); ok {
			f.kind = lagging
		}
		if errors.Is(err, errNoReplica) {
			f.kind = unowned
		}
	}
	if t, ok := errors.AsType[*transportError](err); ok {
		f.conn = connBroken
		if t.reused {
			f.conn = connStale
		}
	}
	return f
}

// retryable reports whether another node may succeed with the same request.
func (f failure) retryable() bool { return f.kind != permanent && f.kind != mainMoved }

// blamesNode reports whether the node should be avoided until a probe reaches it. A node that ends a stream with
// Exhausted or Invalid has responded.
func (f failure) blamesNode() bool {
	return f.conn != connIntact && f.code != Exhausted && f.code != Invalid
}

// spoilsStream reports whether the stream must not be used for another request.
func (f failure) spoilsStream() bool {
	return f.conn != connIntact || (f.code == Corrupt && !f.reportsLoss())
}

// reportsLoss reports whether the node has responded that a page is lost.
func (f failure) reportsLoss() bool { return errors.Is(f.err, errReportedLost) }

// severity ranks the errors of several nodes. What a node knows about the page says more than that another is down.
func severity(code Code) int {
	switch code {
	case Corrupt:
		return 4
	case Internal:
		return 3
	case Exhausted, WrongOwner:
		return 2
	}
	return 1
}

// action is what follows a failure.
type action uint8

const (
	giveUp      action = iota // return the decision's error
	reconnect                 // try the same replica again, on a new connection
	nextReplica               // try the next replica of this round
	reroute                   // start a new round at once: a newer shard map has arrived
	refreshMap                // fetch the shard map and start a new round; pause first if the map is unchanged
	backOff                   // pause, then start a new round (or the whole call again)
	resolveMain               // find out which branch main is, then start the whole call again
)

// decision is the policy's verdict on one failure.
type decision struct {
	action action
	pause  time.Duration // of refreshMap and backOff
	err    error         // to return on giveUp, or if the context ends during the pause
}

// situation is what the policy needs to know beside the failure.
type situation struct {
	cancelled bool          // the caller's context has ended
	closed    bool          // the client was closed
	deadline  bool          // the caller's context has a deadline
	elapsed   time.Duration // since the first attempt

	// For chunkPolicy only.
	nodes       int  // in the shard map that this round was routed by
	replicas    int  // of the chunk in that map
	untried     int  // replicas that are left in this round
	nextSuspect bool // the first of those is suspect
	mapChanged  bool // the client has adopted another shard map since this round began
}

var errClosed = Errorf(Unavailable, "the client is closed")

const (
	maxFailedRounds = 6 // rounds that are repeated although no replica was worth waiting for
	maxReroutes     = 2 // of those, how many skip the pause because a newer shard map has arrived
	maxProofRounds  = 4 // rounds that are repeated so that a slow replica can confirm a lost page

	firstWait = 20 * time.Millisecond  // how long a replica may wait for an LSN while another may have it
	tryBase   = 250 * time.Millisecond // how long a replica may take to respond while there are others; doubles each round
	tryPage   = 2 * time.Millisecond   // added to tryBase for each page
	tryMost   = 8 * time.Second

	refreshWait = 2 * tryBase // bounds refreshMap
)

// roundPause is the pause between two rounds.
var roundPause = retry.Backoff{Min: 15 * time.Millisecond, Max: 500 * time.Millisecond}

// chunkPolicy decides about the read of one chunk. The zero value is the state before the first attempt.
type chunkPolicy struct {
	round        int   // completed rounds
	failedRounds int   // of those, the ones in which no replica was worth waiting for
	waitingFor   error // the outcome of the last round in which one was

	// The current round.
	reconnected  bool    // to the current replica
	worst        failure // the most informative failure; its err is nil before the first
	worthWaiting bool    // some replica is lagging or overloaded
	losses       int     // replicas that report a lost page
}

// limits returns how long the replica may wait for the LSN, and how long the attempt may take (0: as long as the
// context allows). allowed is what the caller's deadline leaves for waiting; 0 means the node's default. Both limits are
// short while other replicas may do better, and grow with each round.
func (p *chunkPolicy) limits(replicas, pages int, allowed time.Duration) (wait, attempt time.Duration) {
	if replicas < 2 {
		return allowed, 0
	}
	wait = min(time.Second, firstWait<<(2*min(p.round, 3)))
	if allowed != 0 {
		wait = min(wait, allowed)
	}
	return wait, wait + min(tryMost, (tryBase+time.Duration(pages)*tryPage)<<min(p.round, 5))
}

// decide says what follows a failed attempt.
func (p *chunkPolicy) decide(f failure, s situation) decision {
	if f.conn == connStale && !p.reconnected && !s.cancelled {
		p.reconnected = true
		return decision{action: reconnect}
	}
	p.reconnected = false
	switch {
	case !f.retryable(): // callPolicy handles mainMoved
		return decision{action: giveUp, err: f.err}
	case s.cancelled && p.waitingFor != nil: // what the nodes said explains more than the timeout does
		return decision{action: giveUp, err: p.waitingFor}
	case s.cancelled && p.worthWaiting:
		return decision{action: giveUp, err: p.worst.err}
	case s.cancelled:
		return decision{action: giveUp, err: f.err}
	case f.kind == wrongOwner && s.mapChanged: // the rest of this round was routed by an outdated map
		return p.endRound(f.err, false, s)
	}

	p.worthWaiting = p.worthWaiting || f.kind == lagging || f.kind == overloaded
	if p.worst.err == nil || severity(f.code) > severity(p.worst.code) {
		p.worst = f
	}
	if f.reportsLoss() {
		p.losses++
	}
	return p.proceed(s)
}

// proceed decides between the next replica and the end of the round.
func (p *chunkPolicy) proceed(s situation) decision {
	switch {
	case p.losses > 0 && p.losses == s.replicas:
		return decision{action: giveUp, err: &markedError{p.worst.err, errLostOnAll}}
	case s.untried > 0 && !(p.worthWaiting && s.nextSuspect): // rather wait for a live replica than try a suspect one
		return decision{action: nextReplica}
	case p.losses > 0 && p.worthWaiting && p.round < maxProofRounds: // proving a loss takes longer than a read
	case p.worst.kind == damaged && (s.replicas == 1 || p.round > 0): // the other replicas have had a second chance
		return decision{action: giveUp, err: p.worst.err}
	case p.worst.kind == lagging && s.replicas == 1: // the only replica has waited as long as the caller allows
		return decision{action: giveUp, err: p.worst.err}
	}
	return p.endRound(p.worst.err, p.worthWaiting, s)
}

// endRound decides whether another round follows one that ended with err.
func (p *chunkPolicy) endRound(err error, worthWaiting bool, s situation) decision {
	p.round++
	p.worst, p.worthWaiting = failure{}, false
	p.losses = 0
	if worthWaiting {
		p.waitingFor = err
	} else {
		p.failedRounds++
	}
	switch {
	case !worthWaiting && s.nodes == 1 && !s.mapChanged: // there is nothing else to try
		return decision{action: giveUp, err: err}
	case s.closed:
		return decision{action: giveUp, err: errClosed}
	case worthWaiting && !s.deadline && s.elapsed > DefaultWait, p.failedRounds > maxFailedRounds:
		return decision{action: giveUp, err: err}
	case s.mapChanged && p.failedRounds <= maxReroutes:
		return decision{action: reroute}
	case !worthWaiting && s.nodes > 1:
		return decision{action: refreshMap, pause: roundPause.After(p.round), err: err}
	}
	return decision{action: backOff, pause: roundPause.After(p.round), err: err}
}

// decideOwners says what follows when a call other than a page read (an SLRU segment, a page's history) has failed on all
// owners of a chunk. Such calls try the owners themselves, so only the rounds are left to decide.
func (p *chunkPolicy) decideOwners(f failure, s situation) decision {
	p.round++
	rerouteMayHelp := f.kind == wrongOwner || f.code == Unavailable && s.nodes > 1
	if !rerouteMayHelp || s.cancelled || p.round > maxFailedRounds {
		return decision{action: giveUp, err: f.err}
	}
	return decision{action: refreshMap, pause: roundPause.After(p.round), err: f.err}
}

// How long a call outlasts an outage, during which all its attempts end with Unavailable.
const (
	noOutage       time.Duration = 0             // the methods of Client
	snapshotOutage               = time.Minute   // a Snapshot: long enough for a node to restart
	anyOutage      time.Duration = math.MaxInt64 // a Reader: until the context ends
)

const (
	outagePause = 200 * time.Millisecond
	maxMoves    = 3 // how often a call starts over because main has moved
)

// callPolicy decides about a whole call.
type callPolicy struct {
	outage time.Duration
	moves  int
}

// decide says what follows a failure that the scopes below have given up on.
func (p *callPolicy) decide(f failure, s situation) decision {
	if f.kind == mainMoved {
		if p.moves < maxMoves && !s.cancelled {
			p.moves++
			return decision{action: resolveMain}
		}
		f = classify(Errorf(Unavailable, "%w", f.err))
	}
	if f.code != Unavailable || s.cancelled || s.closed || s.elapsed >= p.outage {
		return decision{action: giveUp, err: f.err}
	}
	if f.kind == unowned && p.outage != anyOutage { // chunkPolicy has already waited for a newer shard map
		return decision{action: giveUp, err: f.err}
	}
	p.moves = 0
	return decision{action: backOff, pause: outagePause, err: f.err}
}
