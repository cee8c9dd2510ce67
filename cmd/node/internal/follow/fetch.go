package follow

import (
	"context"
	"errors"
	"fmt"

	"everpage/chunk"
	"everpage/cmd/node/internal/peer"
	"everpage/cmd/node/internal/survey"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file fetches WAL that no stream brings. Package survey chooses where to look and what follows if nothing is found;
// search makes the attempts.

// search extends the spool as survey.Choose says, records each attempt in s, and returns the verdict. restore runs the
// restore command. It may be nil unless the need is survey.Gap or survey.PeerGap.
func (w *lineageWAL) search(ctx context.Context, s *survey.Survey, restore func(context.Context) survey.Attempt) survey.Choice {
	for {
		own := positionsOf(w.store, w.st.Branch, w.spool)
		s.Self = survey.Self{Positions: own, From: w.position(), Leads: w.cluster.IsLeader(), Role: w.role()}
		choice := survey.Choose(*s)
		switch choice.Action {
		case survey.FromPeer:
			s.Record(choice, w.tryPeer(ctx, choice.Peer))
		case survey.FromArchive:
			s.Record(choice, w.tryArchive(ctx))
		case survey.FromRestore:
			s.Record(choice, restore(ctx))
		default:
			return choice
		}
	}
}

// positionsOf returns how far this node has a lineage. spool is nil unless it has been opened.
func positionsOf(store *chunk.Store, branch uint32, spool *wal.Spool) survey.Positions {
	progress, _ := store.Progress(branch)
	stored, _ := store.Durable(branch)
	p := survey.Positions{Readable: progress.Readable, Stored: stored.Resume}
	if spool != nil {
		p.Spooled = spool.Durable()
	}
	return p
}

func (w *lineageWAL) role() survey.Role {
	progress, _ := w.store.Progress(w.st.Branch)
	switch {
	case w.st.Until != 0:
		return survey.Ancestor
	case !w.st.Imported && progress.Consistent == 0:
		return survey.BaseBackup
	}
	return survey.Followed
}

// tryPeer appends the WAL that a peer has now.
func (w *lineageWAL) tryPeer(ctx context.Context, h survey.Holder) survey.Attempt {
	err := w.copyFrom(ctx, h.Address, nil)
	switch {
	case err == nil:
		return survey.Attempt{Outcome: survey.Exhausted}
	case peer.LacksWAL(err):
		return survey.Attempt{Outcome: survey.Denied, Err: err}
	}
	return survey.Attempt{Outcome: survey.Inconclusive, Err: err}
}

// tryArchive appends the WAL that the object store has now.
func (w *lineageWAL) tryArchive(ctx context.Context) survey.Attempt {
	if err := w.fillFromStore(ctx); err != nil {
		w.log.Warn("could not fetch missing WAL from the object store", "branch", w.st.Branch, "error", err)
		return survey.Attempt{Outcome: survey.Inconclusive, Err: err}
	}
	return survey.Attempt{Outcome: survey.Exhausted}
}

// fill extends the spool to the furthest position that any peer has, and returns the errors of all attempts.
func (w *lineageWAL) fill(ctx context.Context) error {
	s := survey.Survey{Need: survey.Exchange, Began: w.spool.Durable(), Peers: survey.Peers(w.cluster)}
	w.search(ctx, &s, nil)
	var errs []error
	for _, h := range s.Peers {
		errs = append(errs, h.Attempt.Err)
	}
	return errors.Join(errs...)
}

// askPeers asks all peers what they have of a lineage.
func (e env) askPeers(ctx context.Context, branch uint32) survey.Holders {
	return survey.Ask(ctx, e.peers, e.cluster, branch)
}

// askPeer asks the peer with an ID what it has of a lineage.
func (e env) askPeer(ctx context.Context, id string, branch uint32) survey.Holder {
	return survey.AskOne(ctx, e.peers, e.cluster, id, branch)
}

// openOnPeer opens WAL from before the start of this node's spool, on the first peer that has all of it.
func (e env) openOnPeer(ctx context.Context, branch uint32, tli pg.TimelineID, from, to pg.LSN) (_ wal.Source, done func(), _ error) {
	var errs []error
	for _, address := range peer.Others(e.cluster) {
		src, done, err := e.peers.OpenWAL(ctx, address, branch, tli, from, to)
		if err == nil {
			return src, done, nil
		}
		errs = append(errs, err)
	}
	if len(errs) == 0 {
		return nil, nil, errors.New("no other node has it")
	}
	return nil, nil, fmt.Errorf("could not fetch it from any other node: %w", errors.Join(errs...))
}
