package remedy

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/apply"
	"everpage/cmd/rows/undo/report"
)

// This file derives from the report of a refusal which other requests may resolve its conflicts.

// proposal is a request that may become an offer.
type proposal struct {
	Request
	premises []string // sentences with what only the user can know
	// mayAlterLaterWork says that it succeeds even where it does harm, if a premise is false.
	mayAlterLaterWork bool
}

// noting returns a copy of the proposal with one more premise.
func (p proposal) noting(format string, args ...any) proposal {
	p.premises = append(slices.Clone(p.premises), fmt.Sprintf(format, args...))
	return p
}

// assuming is noting for a premise on which later work depends.
func (p proposal) assuming(format string, args ...any) proposal {
	p.mayAlterLaterWork = true
	return p.noting(format, args...)
}

// with returns the proposal with the options of a variant of its run.
func (p proposal) with(v *apply.Variant) proposal {
	p.Running.Merge = v.Merge
	p.mayAlterLaterWork = p.mayAlterLaterWork || len(v.MergeWarnings) > 0
	if len(v.AddBack) == 0 {
		return p
	}
	p.Planning.AddBack = slices.Concat(p.Planning.AddBack, v.AddBack)
	return p.assuming("Use it only if these columns are counters, which --add-back reverts by their difference.")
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

// A widening is a remedy that needs another plan. It takes a proposal and the outcome of its blocked run, and returns nil
// unless the report suggests it.
type widening func(context.Context, proposal, *Outcome) (*proposal, error)

// widenings lists them in the order in which they are tried.
func (r *Runner) widenings() []widening {
	return []widening{revertingDefinitions, r.selectingParents, emptyingNewTables, trustingLoadedKeys, trustingUnseenKeys}
}

// revertingDefinitions applies if migration records do not match the schema. That flag reverts no definition that has been
// changed since.
func revertingDefinitions(_ context.Context, p proposal, o *Outcome) (*proposal, error) {
	if !o.RecordsMismatch || len(o.Redefined) == 0 {
		return nil, nil
	}
	p = p.noting("It also reverts %s.", report.Abridge(o.Redefined))
	p.Planning.RevertDefinitions = true
	return &p, nil
}

// selectingParents also selects the transactions that deleted the parents which rows in conflict refer to. If only some
// tables are selected, it adds --related, so that parents in other tables return too.
func (r *Runner) selectingParents(ctx context.Context, p proposal, o *Outcome) (*proposal, error) {
	if len(o.ParentsDeletedBy) == 0 {
		return nil, nil
	}
	set, err := r.Source.Select(ctx, rowchange.Selection{XIDs: slices.Concat(o.XIDs, o.ParentsDeletedBy), Branch: p.Set.Branch})
	if err != nil {
		return nil, err
	}
	p = p.assuming("The missing parents were deleted by %s. Use it only if that was part of the accident.", report.Describe(o.ParentsDeletedBy))
	p.Set = set
	p.Planning.Related = len(p.Planning.Tables) > 0
	return &p, nil
}

// emptyingNewTables applies if the undo keeps rows that the transactions loaded into tables that they created.
func emptyingNewTables(_ context.Context, p proposal, o *Outcome) (*proposal, error) {
	if o.InNewTables == 0 || p.Planning.EmptyNewTables {
		return nil, nil
	}
	p = p.assuming("The transactions loaded %s into new tables, which this deletes too.", report.CountRows(o.InNewTables))
	p.Planning.EmptyNewTables = true
	return &p, nil
}

// trustingLoadedKeys applies if loaded rows have the keys of lost ones, but are not proven to be the same rows.
func trustingLoadedKeys(_ context.Context, p proposal, o *Outcome) (*proposal, error) {
	if o.Unproven == 0 || p.Planning.TrustKeys {
		return nil, nil
	}
	p = p.assuming("Use it only if the loaded rows are an older copy of this database, in which each key means the same row.")
	p.Planning.TrustKeys = true
	return &p, nil
}

// trustingUnseenKeys applies if rows were written after the history's end, so that only their keys identify them.
func trustingUnseenKeys(_ context.Context, p proposal, o *Outcome) (*proposal, error) {
	if o.Unseen == 0 || p.Planning.TrustKeys {
		return nil, nil
	}
	p = p.assuming("Use it only if keys are never reused: this merges %s written after the history's end.", report.CountRows(o.Unseen))
	p.Running.Merge = true
	p.Planning.TrustKeys = true
	return &p, nil
}
