package reconcile

// This file confirms a node; identity.go defines that. A holder is a node that finds the recorded mark. The incumbents are
// the nodes that were confirmed before at the URL that they have now. The first of these cases applies:
//
//   - The node is no holder, but another one is. Its store is wrong.
//   - It is a holder and the only member. Nobody can have another store.
//   - It is a holder, and so is a confirmed node. That one renews the mark, which a copy then lacks. If it cannot, as
//     in a full store, the next case applies, and a mark that loses against a confirmed node shows a wrong store.
//   - It is a holder, and no confirmed node helps, as after all nodes were stopped. It writes a mark, which is recorded if
//     a majority finds it. That is how a store is moved. While no mark is recorded, each node with a store is a holder.
//   - There is no holder, because the store was set back or rebuilt. Again a majority decides, but only an incumbent
//     tries while a silent node may be a holder.
//
// Without a majority for any store, an incumbent goes on with its own, so that a node that is down stops no backup.

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/backup/store"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/retry"
)

const (
	// majorityPatience is how long an incumbent leaves a majority to form, and how long a caller waits for that.
	majorityPatience = 10 * time.Second
	barrierTimeout   = 15 * time.Second
	renewTimeout     = 3 * pollTimeout
)

var undecidedBackoff = retry.Backoff{Min: 200 * time.Millisecond, Max: 3 * time.Second}

// confirm reaches a new finding, and returns its error. If the store or the cluster fails, the last one stands.
func (id *Identity) confirm(ctx context.Context) error {
	for attempt := 1; ; attempt++ {
		patient := id.waiting.IsZero() || time.Since(id.waiting) < majorityPatience
		next := &finding{expired: id.opt.Changed()}
		next.mark, next.err = id.attempt(ctx, patient)
		switch {
		case next.err == nil:
			next.verdict = confirmed
		case errors.Is(next.err, errOvertaken):
			continue
		case errors.Is(next.err, ErrWrongStore):
			next.verdict = wrong
		case store.IsFull(next.err):
			next.verdict = full
		case !errors.Is(next.err, errUnconfirmed):
			return next.err
		}
		id.note(next)
		if next.verdict != unconfirmed || !patient {
			return next.err
		}
		if retry.Sleep(ctx, undecidedBackoff.After(attempt)) != nil {
			return next.err
		}
	}
}

// note makes a finding the current one.
func (id *Identity) note(next *finding) {
	next.at = time.Now()
	id.last.Store(next)
	if next.verdict != unconfirmed {
		id.waiting = time.Time{}
	} else if id.waiting.IsZero() {
		id.waiting = next.at
	}
	switch next.verdict {
	case wrong:
		id.memory.forget()
	case confirmed:
		id.memory.remember(next.mark)
		id.rebuilding.Store(false)
		if id.lacked {
			id.lacked = false
			id.opt.Adopted()
		}
	}
}

// attempt goes through the cases once. It returns the mark to which its result applies.
func (id *Identity) attempt(ctx context.Context, patient bool) (string, error) {
	alone := len(id.state().Nodes) == 1 && id.opt.Nodes.Cluster.IsLeader()
	if !alone { // a single node does without the log, for which its disk may be too full
		if err := id.barrier(ctx); err != nil {
			return "", err
		}
	}
	mark, holder, err := id.findRecorded(ctx)
	if err != nil {
		return "", err
	}
	if holder && (alone || id.last.Load().verdict == confirmed) {
		return mark, nil
	}

	before := id.opt.Nodes.poll(ctx, mark, tally.hasConfirmedHolder)
	if err := ctx.Err(); err != nil {
		return "", err
	}
	if !holder && mark != "" {
		id.lacked = true
		if len(before.found) > 0 {
			return mark, id.wrongStore(before.found[0])
		}
	}
	if id.Wrong() != nil && !before.hasConfirmedHolder() { // the evidence is gone, so the operator may rebuild the backup here
		id.last.Store(&finding{err: id.unavailable(errUnconfirmed)})
	}
	for _, other := range before.found {
		if other.Confirmed && id.askToRenew(ctx, other) {
			return id.findRenewed(ctx, other)
		}
	}
	if err := id.opt.Markable(ctx); err != nil {
		return mark, err
	}
	return id.campaign(ctx, candidacy{
		mark: mark, holder: holder || mark == "", before: before, patient: patient,
		incumbent: mark == "" || id.rebuilding.Load() || id.memory.isIncumbent(mark, holder),
	})
}

func (id *Identity) barrier(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, barrierTimeout)
	defer cancel()
	return id.clusterError(id.opt.Nodes.Cluster.ReadBarrier(ctx))
}

// clusterError keeps only the text of an error, so that a full disk is not taken for a full store.
func (id *Identity) clusterError(err error) error {
	if err == nil || errors.Is(err, context.Canceled) {
		return err
	}
	return id.unavailable(fmt.Errorf("the cluster cannot be asked whether this is its object store: %v", err))
}

// findRecorded looks for the recorded mark. A missing one counts only if it is still recorded afterwards, because a
// renewal deletes it.
func (id *Identity) findRecorded(ctx context.Context) (mark string, found bool, err error) {
	for {
		mark = id.state().StoreMark
		found, err = hasMark(ctx, id.opt.Objects, mark)
		if err != nil || found {
			return mark, found, err
		}
		if err := id.checkRecorded(ctx, mark); !errors.Is(err, errOvertaken) {
			return mark, false, err
		}
	}
}

// checkRecorded returns errOvertaken if a mark is no longer the recorded one.
func (id *Identity) checkRecorded(ctx context.Context, mark string) error {
	if err := id.barrier(ctx); err != nil {
		return err
	}
	if id.state().StoreMark != mark {
		return errOvertaken
	}
	return nil
}

func (id *Identity) askToRenew(ctx context.Context, other answer) bool {
	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	nodes := id.opt.Nodes
	err := nodes.Peers.RenewMark(ctx, nodes.Cluster.PageAddress(other.Node))
	if err != nil {
		id.opt.Log.Debug("another node could not renew the mark in the object store", "node", other.name, "error", err)
	}
	return err == nil
}

// findRenewed looks for the mark that another node has just recorded, or a later one.
func (id *Identity) findRenewed(ctx context.Context, other answer) (string, error) {
	if err := id.barrier(ctx); err != nil {
		return "", err
	}
	mark, found, err := id.findRecorded(ctx)
	if err != nil || found {
		return mark, err
	}
	id.lacked = true
	return mark, id.wrongStore(other)
}

// candidacy is the situation of a node that no other node has confirmed or refuted.
type candidacy struct {
	mark      string // the recorded one
	before    tally  // of that mark
	holder    bool
	incumbent bool
	patient   bool // majorityPatience has not passed
}

// mayGoAlone reports whether the node has waited long enough for a majority. A holder need not wait if no other store can
// get one.
func (c candidacy) mayGoAlone() bool {
	contested := !c.holder || c.before.isMajority(c.rivals(c.before.withStore())+len(c.before.silent))
	return c.incumbent && (!contested || !c.patient)
}

// rivals counts those of some nodes whose stores have as good a claim as this node's.
func (c candidacy) rivals(nodes []answer) (count int) {
	for _, n := range nodes {
		if !c.holder || c.mark == "" || c.before.hasFound(n.Node) {
			count++
		}
	}
	return count
}

func (c candidacy) wins(votes tally) bool {
	if votes.agrees() {
		return true
	}
	return c.mayGoAlone() && !votes.hasConfirmedDissent() && !votes.isMajority(c.rivals(votes.lacking))
}

// campaign tries to have a mark in this node's store recorded. It writes none that could not win.
func (id *Identity) campaign(ctx context.Context, c candidacy) (string, error) {
	mayBeHeld := !c.holder && !c.incumbent && len(c.before.silent) > 0
	enoughAnswer := c.before.hasConfirmedHolder() || c.before.isMajority(1+len(c.before.withStore()))
	if mayBeHeld || (!enoughAnswer && !c.mayGoAlone()) {
		return c.mark, id.undecided(tally{silent: c.before.silent})
	}
	mark, votes, err := id.replaceMark(ctx, c.mark, c.wins)
	for _, other := range votes.lacking {
		if errors.Is(err, errUnconfirmed) && other.Confirmed && c.before.hasFound(other.Node) {
			return c.mark, id.wrongBecause(fmt.Sprintf("node %s has that in %s, and does not find what this node writes", other.name, other.Store))
		}
	}
	if err != nil {
		return c.mark, err
	}
	return mark, nil
}

// Refute returns an ErrWrongStore if it can show that now, and otherwise nil. It only reads, and takes no lock.
func (id *Identity) Refute(ctx context.Context) error {
	mark := id.state().StoreMark
	if mark == "" {
		return nil
	}
	if found, err := hasMark(ctx, id.opt.Objects, mark); found || err != nil {
		return nil
	}
	if others := id.opt.Nodes.poll(ctx, mark, tally.hasConfirmedHolder); len(others.found) > 0 {
		return id.wrongStore(others.found[0])
	}
	return nil
}

func (id *Identity) wrongStore(holder answer) error {
	return id.wrongBecause(fmt.Sprintf("it lacks the mark that node %s finds in %s", holder.name, holder.Store))
}

func (id *Identity) wrongBecause(evidence string) error {
	err := fmt.Errorf("%w: %s", ErrWrongStore, evidence)
	return duty.WithRemedy(id.unavailable(err), "mount that object store on this node, or restart the node with it as --store; "+
		"to move the backup instead, stop all nodes, copy it again, and start all of them with the new --store")
}

func (id *Identity) undecided(votes tally) error {
	err := fmt.Errorf("%w: %s", errUnconfirmed, votes.objections())
	return duty.WithRemedy(id.unavailable(err), "start all nodes with the same object store, and remove those that are lost")
}
