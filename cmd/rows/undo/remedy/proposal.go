package remedy

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/report"
)

// This file derives from the report of a refusal which other requests may resolve its conflicts.

// proposal is a request that may become an offer. Its premises are sentences with what only the user can know.
type proposal struct {
	Request
	premises []string
}

// assuming returns a copy of the proposal with one more premise.
func (p proposal) assuming(format string, args ...any) proposal {
	p.premises = append(slices.Clone(p.premises), fmt.Sprintf(format, args...))
	return p
}

// flags spells the options in which proposals differ. A value follows its flag after "=", and is not quoted.
func (q Request) flags() (flags []string) {
	add := func(flag string, given bool) {
		if given {
			flags = append(flags, flag)
		}
	}
	add("--empty-new-tables", q.Planning.EmptyNewTables)
	add("--revert-definitions", q.Planning.RevertDefinitions)
	add("--related", q.Planning.Related)
	add("--merge", q.Running.Merge && len(q.Planning.AddBack) == 0) // --add-back implies it
	for _, counter := range q.Planning.AddBack {
		flags = append(flags, "--add-back="+counter)
	}
	add("--trust-keys", q.Planning.TrustKeys)
	add("--settings-of="+q.Running.SettingsOf, q.Running.SettingsOf != "")
	add("--skip-transactions", q.SkipTransactions)
	add("--skip-conflicts", q.Running.SkipConflicts)
	return flags
}

// next returns the proposals that each add one remedy to p, whose run was blocked and has the report r:
//
//   - --empty-new-tables, if the undo keeps rows that the transactions loaded into tables that they created.
//   - Failing that, --trust-keys, if loaded rows have the keys of lost ones but are not proven to be the same rows.
//   - --revert-definitions, if migration records do not match the schema, and it would revert anything.
//   - --merge, if that would revert the other columns of some row that was updated since.
//   - --merge with --trust-keys, if rows were written after the history's end, so that only their keys identify them.
//   - --add-back, if a merge leaves columns unreverted that the history shows counting.
func (p proposal) next(r *report.Report) (list []proposal) {
	switch {
	case r.InNewTables > 0 && !p.Planning.EmptyNewTables:
		emptied := p.assuming("The transactions loaded %s into new tables, which this deletes too.", report.CountRows(r.InNewTables))
		emptied.Planning.EmptyNewTables = true
		list = append(list, emptied)
	case r.Unproven > 0 && !p.Planning.TrustKeys:
		trusting := p.assuming("Use it only if the loaded rows are an older copy of this database, in which each key means the same row.")
		trusting.Planning.TrustKeys = true
		list = append(list, trusting)
	}

	if r.RecordsMismatch && len(r.Redefined) > 0 {
		reverting := p.assuming("It also reverts %s.", report.Abridge(r.Redefined))
		reverting.Planning.RevertDefinitions = true
		list = append(list, reverting)
	}

	merging := p
	merging.Running.Merge = true
	// WithMerge forecasts a merge, and is nil if the run merged already. Partial has the columns that a merge leaves.
	partial := r.Partial
	if r.WithMerge != nil {
		partial = r.WithMerge.Partial
		if r.WithMerge.Merged > 0 {
			list = append(list, merging)
		}
	}
	if r.Unseen > 0 && !p.Planning.TrustKeys {
		trusting := merging.assuming("Use it only if keys are never reused: this merges %s written after the history's end.", report.CountRows(r.Unseen))
		trusting.Planning.TrustKeys = true
		list = append(list, trusting)
	}
	if counters := partial.Counters(); len(counters) > 0 {
		adding := merging.assuming("Use it only if these columns are counters, which --add-back reverts by their difference.")
		adding.Planning.AddBack = slices.Concat(p.Planning.AddBack, counters)
		list = append(list, adding)
	}
	return list
}

// widened returns a proposal that also selects the transactions that deleted the parents which rows in conflict refer
// to. If only some tables are selected, it adds --related, so that parents in other tables return too.
func (p proposal) widened(ctx context.Context, source *rowchange.Source, o *Outcome) (proposal, error) {
	set, err := source.Select(ctx, rowchange.Selection{XIDs: slices.Concat(o.XIDs, o.ParentsDeletedBy), Branch: p.Set.Branch})
	if err != nil {
		return p, err
	}
	p = p.assuming("The missing parents were deleted by %s. Use it only if that was part of the accident.", report.Describe(o.ParentsDeletedBy))
	p.Set = set
	p.Planning.Related = len(p.Planning.Tables) > 0
	return p, nil
}
