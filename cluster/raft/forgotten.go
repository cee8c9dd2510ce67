package raft

// This file enforces one rule: a node takes nothing from a leader whose log contradicts what the node has applied.
//
// Raft assumes that voters never forget. If a majority of them is set back to an earlier copy of their disks, such as the
// only voter of two nodes, the next leader lacks committed entries and may lead in a term that was used before. Raft
// would then replace applied entries without applying the new ones, or take different entries for the same. So each
// request is screened before Raft sees it, which leaves the log intact for a forced new cluster.

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

var (
	errContradicted = errors.New("the leader's Raft log contradicts this node's, as when a disk was set back")
	errBehind       = errors.New("the leader has committed less than it had earlier in its term")
)

// Forgotten returns a channel that is closed if a leader's log contradicts what this node has applied.
func (r *Raft) Forgotten() <-chan struct{} { return r.forgotten }

// screen passes incoming requests on to Raft, or answers them with a refusal, until ctx ends.
func (r *Raft) screen(ctx context.Context, w *witness, heartbeats <-chan raft.RPC, passed chan<- raft.RPC) {
	for {
		var rpc raft.RPC
		select {
		case <-ctx.Done():
			return
		case rpc = <-r.transport.Consumer():
		case rpc = <-heartbeats:
		}
		applied := max(r.opt.Applied, r.Applied())
		term := r.Term() // read second, so that any leader of this term must have what is applied
		if err := w.check(rpc.Command, applied, term); err != nil {
			r.refuse(rpc, term, err)
			continue
		}
		select {
		case <-ctx.Done():
			return
		case passed <- rpc:
		}
	}
}

func (r *Raft) refuse(rpc raft.RPC, term uint64, reason error) {
	switch {
	case errors.Is(reason, errBehind):
		// Either the request was delayed, and nobody awaits the answer, or the leader was set back. This answer makes it
		// start a new term, whose first entry settles the question.
		rpc.Respond(&raft.AppendEntriesResponse{Term: term + 1}, nil)
		return
	case errors.Is(reason, errContradicted) && r.Alone():
		r.reportDiverged()
	case errors.Is(reason, errContradicted):
		r.reportForgotten()
	}
	rpc.Respond(nil, reason)
}

// entryID identifies an entry. Index and term suffice unless a term was used twice.
type entryID struct {
	index, term uint64
	appended    time.Time // by the clock of the leader that made it; zero if unknown
}

// witness compares a leader's requests with this node's log. It writes nothing.
type witness struct {
	log          raft.LogStore
	snapshots    raft.SnapshotStore
	committed    entryID // the newest entry that is known to be committed
	contradicted bool
}

// check returns an error if Raft must not see a request. applied and term are this node's. After one contradiction, it
// refuses everything.
func (w *witness) check(request any, applied, term uint64) error {
	if w.contradicted {
		return errContradicted
	}
	if err := w.advance(applied); err != nil {
		return err
	}
	// A leader of an older term may rightly lack committed entries. Raft rejects it.
	var err error
	switch req := request.(type) {
	case *raft.AppendEntriesRequest:
		if req.Term >= term {
			err = w.checkEntries(req)
		}
	case *raft.InstallSnapshotRequest:
		if req.Term >= term {
			err = w.compare(entryID{index: req.LastLogIndex, term: req.LastLogTerm})
		}
	}
	w.contradicted = errors.Is(err, errContradicted)
	return err
}

// advance moves w.committed up to an applied index. A snapshot takes precedence over the entries that it covers.
func (w *witness) advance(applied uint64) error {
	if applied <= w.committed.index {
		return nil
	}
	snapshots, err := w.snapshots.List()
	if err != nil {
		return err
	}
	if len(snapshots) > 0 && snapshots[0].Index >= applied {
		w.committed = entryID{index: snapshots[0].Index, term: snapshots[0].Term}
		return nil
	}
	own, found, err := findEntry(w.log, applied)
	if found {
		w.committed = own
	}
	return err
}

func (w *witness) checkEntries(req *raft.AppendEntriesRequest) error {
	if isHeartbeat(req) {
		return nil
	}
	if err := w.compare(previousEntry(req)); err != nil {
		return err
	}
	for _, l := range req.Entries {
		if err := w.compare(entryID{l.Index, l.Term, l.AppendedAt}); err != nil {
			return err
		}
	}
	if req.Term == w.committed.term && req.LeaderCommitIndex < w.committed.index {
		return errBehind
	}
	return nil
}

// compare returns errContradicted if an entry of the leader proves that voters have forgotten something.
func (w *witness) compare(theirs entryID) error {
	// Terms never decrease along a log. That decides even where this node has no entry to compare.
	tooNew := theirs.index <= w.committed.index && theirs.term > w.committed.term
	tooOld := theirs.index >= w.committed.index && theirs.term < w.committed.term
	if tooNew || tooOld {
		return errContradicted
	}
	own, found, err := findEntry(w.log, theirs.index)
	if !found {
		return err
	}
	if own.term == theirs.term {
		if theirs.appended.IsZero() || theirs.appended.Equal(own.appended) {
			return nil
		}
		return errContradicted // even if it is not applied yet, since Raft would keep it
	}
	committed, err := w.isCommitted(own)
	if committed {
		return errContradicted
	}
	return err // Raft replaces an uncommitted entry
}

// isCommitted reports whether the log leads from an entry to w.committed without a gap. A low index is not enough,
// because uncommitted entries can remain behind a snapshot that a leader has sent.
func (w *witness) isCommitted(own entryID) (bool, error) {
	for own.index < w.committed.index {
		next, found, err := findEntry(w.log, own.index+1)
		if !found {
			return false, err
		}
		own = next
	}
	return own.index == w.committed.index && own.term == w.committed.term, nil
}

func findEntry(log raft.LogStore, index uint64) (id entryID, found bool, err error) {
	var l raft.Log
	err = log.GetLog(index, &l)
	if errors.Is(err, raft.ErrLogNotFound) {
		return entryID{}, false, nil
	}
	if err != nil {
		return entryID{}, false, err
	}
	return entryID{l.Index, l.Term, l.AppendedAt}, true, nil
}

// identifyPrevious returns a copy of a request that also says when its previous entry was appended. The time travels in
// the field Leader, which Raft ignores if the header has an address, as it always does. Older releases thus accept it.
func identifyPrevious(log raft.LogStore, req *raft.AppendEntriesRequest) (*raft.AppendEntriesRequest, error) {
	if req.PrevLogEntry == 0 { // heartbeats must not wait for the disk
		return req, nil
	}
	previous, found, err := findEntry(log, req.PrevLogEntry)
	if !found || previous.term != req.PrevLogTerm {
		return req, err
	}
	identified := *req
	identified.Leader = previous.appended.UTC().AppendFormat(nil, time.RFC3339Nano) //lint:ignore SA1019 see above
	return &identified, nil
}

// previousEntry returns the entry that precedes those of a request, with its time if identifyPrevious has added that.
func previousEntry(req *raft.AppendEntriesRequest) entryID {
	id := entryID{index: req.PrevLogEntry, term: req.PrevLogTerm}
	appended, err := time.Parse(time.RFC3339Nano, string(req.Leader)) //lint:ignore SA1019 see identifyPrevious
	if err == nil {
		id.appended = appended
	}
	return id
}
