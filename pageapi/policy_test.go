package pageapi

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"everpage/cluster/placement"
	"everpage/cluster/placement/placementtest"
	"everpage/wal/pg"
)

// One error of each kind.
var (
	errNotFound   = Errorf(NotFound, "not found")
	errTooOld     = Errorf(OutOfWindow, "below the horizon")
	errMoved      = Errorf(MainMoved, "main has moved")
	errNotOwner   = Errorf(WrongOwner, "wrong owner")
	errBehind     = &laggingError{Errorf(Unavailable, "not readable yet")}
	errOverloaded = Errorf(Exhausted, "overloaded")
	errCorrupt    = Errorf(Corrupt, "corrupt")
	errBug        = errors.New("an error without a code")
	errDenied     = Errorf(Denied, "denied")
	errRefused    = &transportError{err: Errorf(Unavailable, "connection refused")}
	errReset      = &transportError{err: Errorf(Unavailable, "connection reset"), reused: true}
	errNoResponse = errTimeout("n1")
)

func TestClassify(t *testing.T) {
	for _, tc := range []struct {
		err                       error
		kind                      failureKind
		retryable, blames, spoils bool
	}{
		{err: errNotFound, kind: permanent},
		{err: errTooOld, kind: permanent},
		{err: Errorf(Invalid, "invalid"), kind: permanent},
		{err: errMoved, kind: mainMoved},
		{err: errNotOwner, kind: wrongOwner, retryable: true},
		{err: errBehind, kind: lagging, retryable: true},
		{err: fmt.Errorf("wrapped: %w", errBehind), kind: lagging, retryable: true},
		{err: errOverloaded, kind: overloaded, retryable: true},
		{err: errCorrupt, kind: damaged, retryable: true, spoils: true},
		{err: errBug, kind: damaged, retryable: true},
		{err: errDenied, kind: denied, retryable: true},
		{err: context.DeadlineExceeded, kind: unreachable, retryable: true},
		{err: errRefused, kind: unreachable, retryable: true, blames: true, spoils: true},
		{err: errReset, kind: unreachable, retryable: true, blames: true, spoils: true},
		{err: &transportError{err: errDenied}, kind: denied, retryable: true, blames: true, spoils: true},
		{err: &transportError{err: errOverloaded}, kind: overloaded, retryable: true, spoils: true},
		{err: &transportError{err: Errorf(Invalid, "unknown call")}, kind: permanent, spoils: true},
	} {
		f := classify(tc.err)
		if f.kind != tc.kind || f.retryable() != tc.retryable || f.blamesNode() != tc.blames || f.spoilsStream() != tc.spoils {
			t.Errorf("%T %q: kind %d, retryable %t, blames the node %t, spoils the stream %t; want %d, %t, %t, %t", tc.err, tc.err,
				f.kind, f.retryable(), f.blamesNode(), f.spoilsStream(), tc.kind, tc.retryable, tc.blames, tc.spoils)
		}
	}
}

// step is a failed attempt and the action that must follow it.
type step struct {
	err  error
	in   situation // without the counts of nodes and replicas
	want action
}

var (
	cancelled   = situation{cancelled: true}
	newMap      = situation{mapChanged: true}
	suspectNext = situation{nextSuspect: true}
	pastDefault = situation{elapsed: DefaultWait + 1}
)

func TestChunkPolicy(t *testing.T) {
	var usual situation
	// failedRounds are n rounds in which both of two replicas fail with err.
	failedRounds := func(n int, err error, then action) []step {
		return slices.Repeat([]step{{err, usual, nextReplica}, {err, usual, then}}, n)
	}
	for _, tc := range []struct {
		name            string
		nodes, replicas int
		steps           []step
		result          error // of the last step
	}{
		{"a missing page is final", 3, 3, []step{{errNotFound, usual, giveUp}}, errNotFound},
		{"so is a collected LSN, whatever came before", 3, 3, []step{{errCorrupt, usual, nextReplica}, {errTooOld, usual, giveUp}}, errTooOld},
		{"a failover is left to the whole call", 3, 3, []step{{errMoved, usual, giveUp}}, errMoved},

		{"a stale connection is replaced once for each replica", 3, 2,
			[]step{{errReset, usual, reconnect}, {errReset, usual, nextReplica}, {errReset, usual, reconnect}, {errRefused, usual, refreshMap}}, errReset},
		{"but not after the deadline", 3, 2, []step{{errReset, cancelled, giveUp}}, errReset},
		{"a single node is reconnected to, and no more", 1, 1, []step{{errReset, usual, reconnect}, {errRefused, usual, giveUp}}, errRefused},
		{"the only replica may have moved to another node", 3, 1, []step{{errRefused, usual, refreshMap}}, errRefused},
		{"a chunk without replicas may get one", 3, 0, []step{{errNoResponse, usual, refreshMap}}, errNoResponse},
		{"dead replicas are tried in a bounded number of rounds", 3, 2,
			append(failedRounds(maxFailedRounds, errRefused, refreshMap), failedRounds(1, errRefused, giveUp)...), errRefused},
		{"another node may accept the role", 3, 2, failedRounds(1, errDenied, refreshMap), errDenied},

		{"a moved chunk is followed without finishing the round", 3, 3, []step{{errNotOwner, newMap, reroute}}, nil},
		{"a single node's new map is followed", 1, 1, []step{{errNotOwner, newMap, reroute}, {errNotOwner, usual, giveUp}}, errNotOwner},
		{"a wrong owner without a newer map is skipped", 3, 2, failedRounds(1, errNotOwner, refreshMap), errNotOwner},
		{"maps that keep changing are paced, then abandoned", 1, 1, slices.Concat(
			slices.Repeat([]step{{errNotOwner, newMap, reroute}}, maxReroutes),
			slices.Repeat([]step{{errNotOwner, newMap, backOff}}, maxFailedRounds-maxReroutes),
			[]step{{errNotOwner, newMap, giveUp}}), errNotOwner},

		{"lagging replicas are waited for without a limit on rounds", 3, 2, failedRounds(3*maxFailedRounds, errBehind, backOff), errBehind},
		{"so are overloaded ones", 3, 2, failedRounds(3*maxFailedRounds, errOverloaded, backOff), errOverloaded},
		{"one live replica is reason enough to wait", 3, 2, []step{{errBehind, usual, nextReplica}, {errRefused, usual, backOff}}, errBehind},
		{"a suspect replica is skipped while another is live", 3, 2, []step{{errBehind, suspectNext, backOff}}, errBehind},
		{"but tried as a last resort", 3, 2, []step{{errRefused, suspectNext, nextReplica}}, nil},
		{"without a deadline the wait ends after DefaultWait", 3, 2, []step{{errBehind, usual, nextReplica}, {errBehind, pastDefault, giveUp}}, errBehind},
		{"with one it goes on", 3, 2, []step{{errBehind, usual, nextReplica}, {errBehind, situation{deadline: true, elapsed: time.Hour}, backOff}}, errBehind},
		{"the only replica has already waited in full", 3, 1, []step{{errBehind, usual, giveUp}}, errBehind},
		{"an overloaded single node is tried again", 1, 1, []step{{errOverloaded, usual, backOff}}, errOverloaded},

		{"damage gets a second round, and outranks other errors", 3, 2,
			[]step{{errRefused, usual, nextReplica}, {errCorrupt, usual, refreshMap}, {errCorrupt, usual, nextReplica}, {errBehind, usual, giveUp}}, errCorrupt},
		{"damage of the only replica is final", 3, 1, []step{{errBug, usual, giveUp}}, errBug},

		{"a timeout reports why this round waited", 3, 2, []step{{errBehind, usual, nextReplica}, {errNoResponse, cancelled, giveUp}}, errBehind},
		{"or why an earlier one did", 3, 2, append(failedRounds(1, errBehind, backOff), step{errNoResponse, cancelled, giveUp}), errBehind},
		{"or else itself", 3, 2, []step{{errRefused, usual, nextReplica}, {errNoResponse, cancelled, giveUp}}, errNoResponse},
		{"a closed client starts no round", 3, 1, []step{{errRefused, situation{closed: true}, giveUp}}, errClosed},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var p chunkPolicy
			var d decision
			tried := 0
			for i, step := range tc.steps {
				s := step.in
				s.nodes, s.replicas, s.untried = tc.nodes, tc.replicas, max(0, tc.replicas-tried-1)
				if d = p.decide(classify(step.err), s); d.action != step.want {
					t.Fatalf("step %d (%v): action %d, want %d", i, step.err, d.action, step.want)
				}
				if pauses := d.action == refreshMap || d.action == backOff; pauses != (d.pause > 0) || d.pause > roundPause.Max {
					t.Errorf("step %d: action %d with a pause of %s", i, d.action, d.pause)
				}
				if d.action == nextReplica {
					tried++
				} else if d.action != reconnect {
					tried = 0
				}
			}
			if d.err != tc.result {
				t.Errorf("the error is %v, want %v", d.err, tc.result)
			}
		})
	}
}

// These limits are what keeps a paused node from stalling a read.
func TestAttemptLimits(t *testing.T) {
	const ms = time.Millisecond
	for _, tc := range []struct {
		round, replicas, pages int
		allowed, wait, attempt time.Duration
	}{
		{0, 1, 1, 0, 0, 0},
		{3, 1, 1, time.Minute, time.Minute, 0},
		{0, 2, 1, 0, 20 * ms, 272 * ms},
		{0, 2, 1, 5 * ms, 5 * ms, 257 * ms},
		{0, 2, MaxBatch, time.Minute, 20 * ms, 782 * ms},
		{1, 2, 1, 0, 80 * ms, 584 * ms},
		{2, 3, 1, 0, 320 * ms, 1328 * ms},
		{100, 3, 1, 0, time.Second, 9 * time.Second},
	} {
		p := chunkPolicy{round: tc.round}
		if wait, attempt := p.limits(tc.replicas, tc.pages, tc.allowed); wait != tc.wait || attempt != tc.attempt {
			t.Errorf("%+v: got %s and %s", tc, wait, attempt)
		}
	}
}

func TestOwnersPolicy(t *testing.T) {
	for _, tc := range []struct {
		err   error
		in    situation
		round int
		want  action
	}{
		{errNotOwner, situation{nodes: 1}, 0, refreshMap},
		{errRefused, situation{nodes: 3}, maxFailedRounds - 1, refreshMap},
		{errRefused, situation{nodes: 3}, maxFailedRounds, giveUp},
		{errRefused, situation{nodes: 3, cancelled: true}, 0, giveUp},
		{errRefused, situation{nodes: 1}, 0, giveUp},
		{errCorrupt, situation{nodes: 3}, 0, giveUp},
		{errMoved, situation{nodes: 3}, 0, giveUp},
	} {
		p := chunkPolicy{round: tc.round}
		if d := p.decideOwners(classify(tc.err), tc.in); d.action != tc.want || d.err != tc.err {
			t.Errorf("%+v: got %+v", tc, d)
		}
	}
}

func TestCallPolicy(t *testing.T) {
	var usual situation
	moves := slices.Repeat([]step{{errMoved, usual, resolveMain}}, maxMoves)
	for _, tc := range []struct {
		name   string
		outage time.Duration
		steps  []step
		code   Code // of the last step's error
	}{
		{"a plain call does not wait out an outage", noOutage, []step{{errRefused, usual, giveUp}}, Unavailable},
		{"main is followed a few times", noOutage, append(slices.Clone(moves), step{errMoved, usual, giveUp}), Unavailable},
		{"but not after the deadline", noOutage, []step{{errMoved, cancelled, giveUp}}, Unavailable},
		{"a snapshot does not wait for a lost shard", snapshotOutage, []step{{&Error{Unavailable, errNoReplica}, usual, giveUp}}, Unavailable},
		{"a snapshot outlasts a restart", snapshotOutage,
			[]step{{errRefused, usual, backOff}, {errBehind, pastDefault, backOff}, {errRefused, situation{elapsed: snapshotOutage}, giveUp}}, Unavailable},
		{"a reader waits until its context ends", anyOutage,
			[]step{{errRefused, situation{elapsed: 1000 * time.Hour}, backOff}, {errNoResponse, cancelled, giveUp}}, Unavailable},
		{"or its client is closed", anyOutage, []step{{errClosed, situation{closed: true}, giveUp}}, Unavailable},
		{"it outlasts repeated failovers", anyOutage, slices.Concat(moves, []step{{errMoved, usual, backOff}}, moves), OK},
		{"lost history is no outage", anyOutage, []step{{errTooOld, usual, giveUp}}, OutOfWindow},
		{"nor is damage", anyOutage, []step{{errCorrupt, usual, giveUp}}, Corrupt},
		{"nor a revoked certificate", anyOutage, []step{{errDenied, usual, giveUp}}, Denied},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := callPolicy{outage: tc.outage}
			var d decision
			for i, step := range tc.steps {
				if d = p.decide(classify(step.err), step.in); d.action != step.want {
					t.Fatalf("step %d (%v): action %d, want %d", i, step.err, d.action, step.want)
				}
			}
			if CodeOf(d.err) != tc.code {
				t.Errorf("the error is %v, want code %s", d.err, tc.code)
			}
		})
	}
}

// A Reader waits for a node that is down, even before the client has a shard map. Client.Pages does not.
func TestReaderWaitsOutAnOutage(t *testing.T) {
	n := newFakeNode(t)
	n.shardMap.Store(placementtest.Single(placement.Node{Name: "n", Address: n.address}, 64, 16))
	c, at := newTestClient(t, n.address), Position{Branch: 1, LSN: 500}
	for range 2 {
		n.kill()
		done := make(chan error, 1)
		go func() { done <- c.Reader(at).ReadBlocks(t.Context(), testRel, 7, at.LSN, make([]byte, pg.BlockSize)) }()
		until(t, "the reader has found the node down", func() bool { return isSuspect(c, n.address) })
		if err := readOne(t.Context(), c, 500, 7); CodeOf(err) != Unavailable {
			t.Errorf("a plain read of a node that is down: %v", err)
		}
		n.start(listen(t, n.address))
		if err := <-done; err != nil {
			t.Errorf("the reader failed: %v", err)
		}
		until(t, "the node is back", func() bool { return !isSuspect(c, n.address) })
	}
}
