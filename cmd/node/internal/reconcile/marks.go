package reconcile

// This file reads and replaces marks; identity.go defines them. Each new mark is put to the vote only once, right after it
// was written, because a later copy of the store would have it too.

import (
	"context"
	"crypto/rand"
	"errors"
	"regexp"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
)

const markDir = "mark/"

var markName = regexp.MustCompile(`^` + markDir + `[A-Z2-7]{26,}$`) // from rand.Text

var errOvertaken = errors.New("another node has marked the object store meanwhile")

// IsMark reports whether a name is that of a mark.
func IsMark(name string) bool { return markName.MatchString(name) }

// hasMark reports whether a store has a mark. Only the name counts, so a mark cannot be damaged.
func hasMark(ctx context.Context, s store.Store, mark string) (bool, error) {
	if !IsMark(mark) {
		return false, nil
	}
	_, err := s.Stat(ctx, mark)
	switch {
	case err == nil, errors.Is(err, store.ErrCorrupt), errors.Is(err, store.ErrArchived), namesUnknownKey(err, mark):
		return true, nil
	case errors.Is(err, store.ErrNotExist), errors.Is(err, backup.ErrEmptyStore):
		return false, nil
	}
	return false, err
}

// namesUnknownKey reports whether an error is about the key in an object's own header, and not about the store's keys.
func namesUnknownKey(err error, object string) bool {
	failure, ok := errors.AsType[*store.Error](err)
	return ok && failure.Name == object && errors.Is(failure, store.ErrKey)
}

// Find answers another node's question for a mark.
func (id *Identity) Find(ctx context.Context, mark string) (found, isConfirmed bool, err error) {
	found, err = hasMark(ctx, id.opt.Objects, mark)
	return found, id.last.Load().verdict == confirmed, err
}

// replaceMark writes a mark, asks the other nodes for it, and records it in place of old if it wins.
func (id *Identity) replaceMark(ctx context.Context, old string, wins func(tally) bool) (mark string, votes tally, err error) {
	objects, nodes := id.opt.Objects, id.opt.Nodes
	// Once the new mark is recorded, none of these can be: each is meant to replace old, or an earlier one.
	var obsolete []string
	err = objects.List(ctx, markDir, func(i store.Info) error {
		if IsMark(i.Name) {
			obsolete = append(obsolete, i.Name)
		}
		return nil
	})
	if err != nil {
		return "", votes, err
	}
	mark = markDir + rand.Text()
	if err := objects.Put(ctx, mark, store.Bytes([]byte(id.state().ID+"\n"))); err != nil {
		return "", votes, err
	}

	votes = nodes.poll(ctx, mark, tally.agrees)
	if err := ctx.Err(); err != nil {
		return "", votes, err
	}
	id.renewed = renewal{term: nodes.Cluster.Term(), at: time.Now()}
	if !wins(votes) {
		id.deleteMarks(ctx, mark)
		if err := id.checkRecorded(ctx, old); err != nil { // a faster node may have deleted this mark
			return "", votes, err
		}
		return "", votes, id.undecided(votes)
	}

	proposing, cancel := context.WithTimeout(ctx, barrierTimeout)
	defer cancel()
	_, err = nodes.Cluster.Propose(proposing, &command.SetStoreMark{Old: old, New: mark})
	if _, rejected := errors.AsType[*fsm.RejectedError](err); rejected {
		id.deleteMarks(ctx, mark)
		return "", votes, errOvertaken
	}
	if err != nil { // the mark stays, because it may have been recorded
		return "", votes, id.clusterError(err)
	}
	id.note(&finding{verdict: confirmed, mark: mark, expired: id.opt.Changed()})
	id.deleteMarks(ctx, obsolete...)
	return mark, votes, nil
}

// deleteMarks leaves what it cannot delete to the next renewal.
func (id *Identity) deleteMarks(ctx context.Context, marks ...string) {
	for _, mark := range marks {
		if err := id.opt.Objects.Delete(ctx, mark); err != nil {
			id.opt.Log.Debug("could not delete an old mark", "error", err)
			return
		}
	}
}

// Renew records a new mark for a node that wants to be confirmed. The store stays the same, so it needs a majority only
// against other confirmed nodes.
func (id *Identity) Renew(ctx context.Context) error {
	if last := id.last.Load(); last.verdict != confirmed { // this node may hold its lock, and wait for the caller
		return last.err
	}
	if err := id.working.Acquire(ctx, 1); err != nil {
		return err
	}
	defer id.working.Release(1)
	return id.renew(ctx, func(votes tally) bool { return votes.agrees() || !votes.hasConfirmedDissent() })
}

// renewIfDue lets each leader renew the mark, and again daily. That finds a store that was exchanged under a running node.
func (id *Identity) renewIfDue(ctx context.Context) error {
	c := id.opt.Nodes.Cluster
	if !c.IsLeader() {
		return nil
	}
	if err := id.working.Acquire(ctx, 1); err != nil {
		return err
	}
	defer id.working.Release(1)
	if id.renewed.term == c.Term() && time.Since(id.renewed.at) < renewEvery {
		return nil
	}
	if err := id.renew(ctx, tally.agrees); !errors.Is(err, errUnconfirmed) { // without a majority, the old mark serves
		return err
	}
	return nil
}

// renew replaces the mark of a confirmed node. If it loses against another confirmed node, it no longer is one.
func (id *Identity) renew(ctx context.Context, wins func(tally) bool) error {
	for {
		if last := id.last.Load(); last.verdict != confirmed {
			return last.err
		}
		if err := id.barrier(ctx); err != nil {
			return err
		}
		old, found, err := id.findRecorded(ctx)
		if err != nil {
			return err
		}
		if !found {
			lost := id.unavailable(errUnconfirmed)
			id.last.Store(&finding{err: lost})
			return lost
		}
		if err := id.opt.Markable(ctx); err != nil {
			return err
		}
		_, votes, err := id.replaceMark(ctx, old, wins)
		if errors.Is(err, errUnconfirmed) && votes.hasConfirmedDissent() {
			id.last.Store(&finding{err: err})
		}
		if !errors.Is(err, errOvertaken) {
			return err
		}
	}
}
