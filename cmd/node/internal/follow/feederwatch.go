package follow

// This file decides whether a node may follow a peer, and when it leaves that feeder. A silent stream does not tell an
// idle primary from a stuck feeder, so the node compares its progress with that of the nodes with slots.

import (
	"context"
	"errors"
	"slices"
	"time"

	"everpage/cluster/fanout"
	"everpage/cmd/node/internal/survey"
	"everpage/wal/pg"
)

const (
	// lookEvery is the interval of feederWatch.look.
	lookEvery = 2 * time.Second
	// avoidFor is how long a node does not return to a feeder that has fallen behind.
	avoidFor = 10 * time.Second
)

// The reasons to leave a feeder whose stream has not failed.
var (
	errOtherFeeder  = errors.New("another node should feed this one")
	errFeederBehind = errors.New("the feeder has fallen behind")
)

// feederWatch judges the feeders of one node. It is not safe for concurrent use.
type feederWatch struct {
	self    string
	ask     func(ctx context.Context, id string) survey.Holder
	durable func() pg.LSN // the end of this node's spool
	pieces  func() uint64 // counts the messages from peers; in a backlog or a huge record, durable stands still

	due        pg.LSN // a peer that lacks this WAL is not accepted
	avoided    string // the last feeder that fell behind
	avoidUntil time.Time

	feeder    string
	sightings []sighting // the last few since begin, the newest first
	looks     int
}

// sighting is how far the WAL reached at one look.
type sighting struct {
	here, anywhere pg.LSN
	pieces         uint64
}

// accepts asks a candidate, and reports whether the node may begin to follow it.
func (w *feederWatch) accepts(ctx context.Context, tree fanout.Tree, id string) bool {
	if id == w.avoided && time.Now().Before(w.avoidUntil) {
		return false
	}
	h := w.ask(ctx, id)
	return h.Spooled != 0 && h.Spooled >= w.due && (tree.Precedes(id, w.self) || !h.Fed)
}

// begin notes that the node follows a feeder from now on.
func (w *feederWatch) begin(feeder string) {
	w.feeder = feeder
	w.sightings = []sighting{w.sightHere()}
}

// look returns a reason to leave the feeder, or nil.
func (w *feederWatch) look(ctx context.Context, tree fanout.Tree) error {
	w.due = w.sightings[0].anywhere
	if !slices.Contains(tree.Candidates(w.self), w.feeder) {
		return errOtherFeeder
	}
	// Every cycle has a node that follows a later one, in the mistaken belief that it has a slot.
	if !tree.Precedes(w.feeder, w.self) && w.ask(ctx, w.feeder).Fed {
		return errOtherFeeder
	}
	// Deeper nodes wait longer, so that only those right below a fault move.
	patience := 1 + max(1, tree.Depth(w.self))
	if len(w.sightings) >= patience && w.heldBackSince(ctx, w.sightings[patience-1]) {
		w.due = w.sightings[patience-1].anywhere
		w.avoided = w.feeder
		w.avoidUntil = time.Now().Add(avoidFor)
		return errFeederBehind
	}
	inTransfer := w.durable() == w.sightings[0].here && w.pieces() != w.sightings[0].pieces // a move might repeat it
	if own := tree.Feeder(w.self); own != w.feeder && !inTransfer && w.accepts(ctx, tree, own) {
		return errOtherFeeder
	}
	w.sightings = slices.Insert(w.sightings, 0, w.sight(ctx, tree))
	w.sightings = w.sightings[:min(len(w.sightings), patience)]
	return nil
}

// heldBackSince reports whether the node still lacks WAL of an earlier look because of its feeder. A node that is slow
// itself would gain nothing from another.
func (w *feederWatch) heldBackSince(ctx context.Context, then sighting) bool {
	if w.durable() >= then.anywhere {
		return false
	}
	return w.pieces() == then.pieces || w.ask(ctx, w.feeder).Spooled < then.anywhere
}

func (w *feederWatch) sightHere() sighting {
	here := w.durable()
	return sighting{here: here, anywhere: here, pieces: w.pieces()}
}

// sight asks one of the roots other than the feeder, each in turn.
func (w *feederWatch) sight(ctx context.Context, tree fanout.Tree) sighting {
	s := w.sightHere()
	roots := slices.DeleteFunc(tree.Roots(), func(id string) bool { return id == w.feeder })
	if len(roots) > 0 {
		w.looks++
		s.anywhere = max(s.here, w.ask(ctx, roots[w.looks%len(roots)]).Spooled)
	}
	return s
}
