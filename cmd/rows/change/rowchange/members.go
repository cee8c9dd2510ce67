package rowchange

import (
	"context"
	"errors"
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file builds a Set from transaction IDs, and finds what reading its rows needs of each member: where it began to
// write, and the IDs of its subtransactions, which appear in tuple headers.

func newTransaction(branch uint32, c pageapi.Commit) *Transaction {
	return &Transaction{XID: c.XID, Branch: branch, Start: c.Start, End: c.End, Time: c.Time}
}

// firstWriteKnown is false for a member that has not been completed, or began before the retained history.
func (t *Transaction) firstWriteKnown() bool { return t.WritesAfter != allBlocks }

// applyNote copies what the nodes know about the transaction, if that is complete.
func (t *Transaction) applyNote(c pageapi.CommitWrites) {
	if c.Partial || t.firstWriteKnown() {
		return
	}
	t.WritesAfter = c.First
	t.Subtransactions = c.Subtransactions
	t.KnownWithoutDDL = !c.DDL
	if t.KnownWithoutDDL {
		for _, f := range c.Files {
			t.files = append(t.files, f.File)
		}
	}
}

// selectXIDs implements Select for a list of IDs. The first ID determines the lineage, on which the others are looked
// up in one request. An ID without a commit record goes through findCommit, which finds its parent or says why it
// fails.
func (s *Source) selectXIDs(ctx context.Context, branch uint32, xids []pg.TransactionID) (*Set, error) {
	first, err := s.findCommit(ctx, branch, xids[0])
	if err != nil {
		return nil, err
	}
	set := &Set{Branch: first.Branch, Transactions: []*Transaction{first}}
	var commits map[pg.TransactionID]pageapi.Commit
	if len(xids) > 1 {
		if first.foundOffMain() {
			branch = first.Branch
		}
		now, err := s.moment(ctx, branch, latestLSN)
		if err != nil {
			return nil, err
		}
		if commits, err = s.Pages.CommitsOf(ctx, now.At, xids); err != nil {
			return nil, err
		}
		set.Branch, first.Branch = now.At.Branch, now.At.Branch
	}
	for _, xid := range xids[1:] {
		t := newTransaction(set.Branch, commits[xid])
		if hasCommitRecord := t.End != 0; !hasCommitRecord {
			if t, err = s.findCommit(ctx, set.Branch, xid); err != nil {
				return nil, err
			}
		}
		set.Transactions = append(set.Transactions, t)
	}
	set.Transactions = inCommitOrder(set.Transactions)
	return set, s.completeMembers(ctx, set)
}

// completeMembers sets the first writes and the subtransactions of the members, from the nodes' notes or else from pg_xact.
func (s *Source) completeMembers(ctx context.Context, set *Set) error {
	// A window is a group of members that committed close together, and takes one request.
	unnoted := func() []window {
		return windows(slices.DeleteFunc(slices.Clone(set.Transactions), func(t *Transaction) bool { return t.firstWriteKnown() }))
	}
	for _, w := range unnoted() {
		_, err := s.Pages.Writes(ctx, pageapi.Position{Branch: set.Branch, LSN: w.Until}, w.After, func(c pageapi.CommitWrites) error {
			for ; len(w.members) > 0 && w.members[0].End <= c.End; w.members = w.members[1:] {
				if w.members[0].End == c.End {
					w.members[0].applyNote(c)
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	for _, w := range unnoted() {
		if err := s.completeUnnoted(ctx, set.Branch, w.members); err != nil {
			return err
		}
	}
	// A first write from before the retained history cannot bound a search.
	for _, t := range set.Transactions {
		if t.firstWriteKnown() && t.WritesAfter < set.First().Start {
			if _, err := s.moment(ctx, set.Branch, t.WritesAfter); pageapi.CodeOf(err) == pageapi.OutOfWindow {
				t.WritesAfter = allBlocks
			} else if err != nil {
				return err
			}
		}
	}
	return nil
}

// completeUnnoted completes members that have no notes. All get the first write of the one with the oldest xid.
//
// Finding the subtransactions of each member separately would read pg_xact twice for each. So it examines a whole part
// of the list at once: if as many xids became committed as there are commit records, no subtransaction is among them.
// Otherwise it halves the part, down to single transactions.
func (s *Source) completeUnnoted(ctx context.Context, branch uint32, members []*Transaction) error {
	oldest := slices.MinFunc(members, func(a, b *Transaction) int { return int(int32(a.XID - b.XID)) })
	first, err := pageread.FirstWrite(ctx, s.Pages, branch, oldest.XID, members[0].Start)
	if err != nil {
		return err
	}
	for todo := [][]*Transaction{members}; len(todo) > 0; todo = todo[1:] {
		part := todo[0]
		all := pageapi.Commit{XID: part[0].XID, Start: part[0].Start, End: part[len(part)-1].End}
		for _, t := range part {
			t.WritesAfter = first
			if mvcc.Precedes(t.XID, all.XID) {
				all.XID = t.XID
			}
		}
		// xids has all IDs after all.XID that became committed in the range, including top-level ones.
		xids, err := s.subtransactions(ctx, branch, all)
		if len(part) == 1 {
			if err != nil {
				return err
			}
			part[0].Subtransactions = xids
			continue
		}
		topLevel := 0
		if err == nil {
			err = s.Pages.Commits(ctx, pageapi.Position{Branch: branch, LSN: all.End}, all.Start, func(c pageapi.Commit) error {
				if mvcc.Precedes(all.XID, c.XID) {
					topLevel++
				}
				return nil
			})
		}
		if err != nil && !errors.Is(err, mvcc.ErrAbsent) { // pg_xact may have been truncated in between
			return err
		}
		if err != nil || topLevel != len(xids) {
			todo = append(todo, part[:len(part)/2], part[len(part)/2:])
		}
	}
	return nil
}
