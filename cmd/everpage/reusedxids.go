package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/sources"
	"everpage/cmd/internal/values"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/incident/changelist"
	"everpage/cmd/target"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file tells the user if --xid is ambiguous. After a failover or a restore, the new lineage reuses the IDs of the
// transactions that it has lost, so an ID from an application's log may select another transaction than the user means.

// reusedXIDNotes returns a note for each lineage on which some of the IDs belong to commits that are not in the set. There
// are none if the user has chosen a lineage by its number. A failed lookup becomes a note too, since an abandoned lineage
// must not prevent an undo on the current one. Instead of a note on a reused ID, it fails if s.mustBeUnambiguous.
func (s *selectionFlags) reusedXIDNotes(cmd *cobra.Command, g *globals, pages *pageapi.Client, set *rowchange.Set,
	xids []pg.TransactionID) (notes []string, _ error) {
	if len(xids) == 0 {
		return nil, nil
	}
	if chosen, err := target.ParseBranch(s.span.Branch); err == nil && chosen != 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), g.timeout)
	defer cancel()
	info, err := sources.Info(ctx, pages)
	if err != nil {
		return []string{"could not tell whether another lineage uses the same transaction IDs: " + err.Error()}, nil
	}
	flags := g.sourceFlags(cmd)
	for _, lineage := range relatedLineages(info.Branches, set.Branch) {
		commits, err := unselectedCommits(ctx, pages, lineage, set, xids)
		if err != nil {
			notes = append(notes, fmt.Sprintf("could not tell whether lineage %d uses the same transaction IDs: %v", lineage.Number, err))
			continue
		}
		if len(commits) == 0 {
			continue
		}
		reused := changelist.Selection{XIDs: slices.Sorted(maps.Keys(commits))}
		first := commits[reused.XIDs[0]]
		what := fmt.Sprintf("another transaction %d, committed at %s", first.XID, values.Time(first.Time))
		if len(commits) > 1 {
			what = fmt.Sprintf("other transactions with %d of these IDs", len(commits))
		}
		note := fmt.Sprintf("this is lineage %d; lineage %d has %s, since a failover or a restore reuses the IDs that it loses; "+
			"to see that work: everpage changes %s --branch %d%s", set.Branch, lineage.Number, what, reused, lineage.Number, flags)
		if s.mustBeUnambiguous {
			return nil, fmt.Errorf("nothing was written, because the transaction ID is ambiguous: %s\n"+
				"to undo the transaction of this lineage, add --branch %d", note, set.Branch)
		}
		notes = append(notes, note)
	}
	return notes, nil
}

// sourceFlags returns the connection and the source for a suggested command that needs --branch for a lineage.
func (g *globals) sourceFlags(cmd *cobra.Command) string {
	flags := connectionFlags(cmd)
	if source := cmp.Or(g.branch, g.source); source != "" {
		flags += " --source " + hint.Quote(source)
	}
	return flags
}

// reusedTargetNotes is reusedXIDNotes for a target, which was found on the given lineage.
func (g *globals) reusedTargetNotes(ctx context.Context, pages *pageapi.Client, s target.Spec, lineage uint32) (notes []string) {
	wanted, err := s.Parse()
	if err != nil || wanted.XID == nil || s.Branch != "" || g.branch != "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, g.timeout)
	defer cancel()
	xid := pg.TransactionID(*wanted.XID)
	others, err := otherCommits(ctx, pages, lineage, xid)
	if err != nil {
		return []string{"could not tell whether another lineage uses the same transaction ID: " + err.Error()}
	}
	for _, other := range slices.Sorted(maps.Keys(others)) {
		notes = append(notes, fmt.Sprintf("this is lineage %d; lineage %d has another transaction %d, committed at %s, since a failover or a restore "+
			"reuses the IDs that it loses; to select that one, add --branch %d", lineage, other, xid, values.Time(others[other].Time), other))
	}
	return notes
}

// otherCommits returns, by lineage, the commits of an ID that are not in the history of one lineage.
func otherCommits(ctx context.Context, pages *pageapi.Client, own uint32, xid pg.TransactionID) (map[uint32]pageapi.Commit, error) {
	info, err := sources.Info(ctx, pages)
	if err != nil {
		return nil, err
	}
	related := relatedLineages(info.Branches, own)
	if len(related) == 0 {
		return nil, nil
	}
	commitOn := func(lineage *pb.BranchInfo) (pageapi.Commit, error) {
		commits, err := pages.CommitsOf(ctx, pageapi.Position{Branch: lineage.Number, LSN: pg.LSN(lineage.NewestLsn)}, []pg.TransactionID{xid})
		return commits[xid], err
	}
	index := slices.IndexFunc(info.Branches, func(b *pb.BranchInfo) bool { return b.Number == own })
	selected, err := commitOn(info.Branches[index])
	if err != nil {
		return nil, err
	}
	others := map[uint32]pageapi.Commit{}
	for _, lineage := range related {
		commit, err := commitOn(lineage)
		if err != nil {
			return nil, err
		}
		if commit.End > pg.LSN(lineage.ForkLsn) && commit != selected {
			others[lineage.Number] = commit
		}
	}
	return others, nil
}

// relatedLineages returns the other readable lineages of the same database cluster as one.
func relatedLineages(all []*pb.BranchInfo, number uint32) (related []*pb.BranchInfo) {
	own := slices.IndexFunc(all, func(b *pb.BranchInfo) bool { return b.Number == number })
	if own < 0 {
		return nil
	}
	for _, b := range all {
		readable := b.OldestLsn != 0 && b.OldestLsn < b.NewestLsn && !b.Expired && b.DroppedHours == 0
		if readable && b.Number != number && b.SystemIdentifier == all[own].SystemIdentifier {
			related = append(related, b)
		}
	}
	return related
}

// unselectedCommits returns the commits of some IDs that a lineage has after its fork, unless they are in the set.
func unselectedCommits(ctx context.Context, pages *pageapi.Client, lineage *pb.BranchInfo, set *rowchange.Set,
	xids []pg.TransactionID) (map[pg.TransactionID]pageapi.Commit, error) {
	commits, err := pages.CommitsOf(ctx, pageapi.Position{Branch: lineage.Number, LSN: pg.LSN(lineage.NewestLsn)}, xids)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(commits, func(_ pg.TransactionID, c pageapi.Commit) bool { return c.End <= pg.LSN(lineage.ForkLsn) })
	for _, t := range set.Transactions {
		if c := commits[t.XID]; c.End == t.End && c.Time == t.Time { // LSNs are reused too
			delete(commits, t.XID)
		}
	}
	return commits, nil
}
