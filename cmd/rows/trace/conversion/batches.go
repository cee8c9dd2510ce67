package conversion

import (
	"context"
	"slices"

	"everpage/pageapi"
	"everpage/pageapi/mvcc"
)

// This file finds a conversion that was done in batches, none of which updated most rows:
//
//	ALTER TABLE item RENAME price TO cents;
//	UPDATE item SET cents = cents * 100 WHERE id BETWEEN 1 AND 1000; -- and so on
//
// It compares the witnesses, the rows that lived through the updates, before the first and after the last. What is being
// undone or has been undone must not count, so such transactions divide the updates into runs, which are compared
// separately. The life of a column is its definition in each period between two commits with DDL.

// run is a series of commits that updated a table.
type run struct{ first, last mvcc.Commit }

// maxComparisons limits the runs or sweeps that are compared for a column, because each needs two clones.
const maxComparisons = 4

// tally counts the witnesses of several runs. A row that changed in two runs counts twice.
type tally struct{ changed, all int64 }

func (t *tally) add(changed, kept int64) {
	t.changed += changed
	t.all = max(t.all, changed+kept)
}

func (t *tally) mostChanged() bool { return 2*t.changed > t.all }

// checkBatches doubts a column that a migration has touched if updates have changed it in most witnesses, or in most of those
// that had neither NULL nor zero, which a change of unit leaves alone.
func (r *Reader) checkBatches(ctx context.Context, life []column, final column) (doubts []Doubt, _ error) {
	runs, err := r.runsDuring(ctx, life)
	if err != nil {
		return nil, err
	}
	var all, nonzero tally
	for _, span := range runs {
		found, err := r.compareAcrossRun(ctx, life, final, span)
		if err != nil {
			return nil, err
		}
		var unrecognized int64 // without the help of a key, a row is lost from sight when another column is updated
		if key := last(life).table.Key; len(key) == 0 || slices.Contains(key, int16(last(life).Number)) {
			unrecognized = found.unrecognizedRows
		}
		all.add(found.differing, found.agreeing+unrecognized)
		nonzero.add(found.nonzeroDiffering, found.nonzeroAgreeing+unrecognized)
		if found.anyDiffers() && (all.mostChanged() || nonzero.mostChanged()) {
			doubts = doubtAllValues(span.last, final, reasonBatches)
		}
	}
	return doubts, nil
}

// compareAcrossRun compares a column before and after a run.
func (r *Reader) compareAcrossRun(ctx context.Context, life []column, final column, span run) (_ finding, err error) {
	m := &migration{commit: span.last}
	before, after := columnAt(life, span.first.Start), columnAt(life, span.last.End)
	if m.before, err = r.stateAt(ctx, before.period, span.first.Start); err != nil {
		return finding{}, err
	}
	if m.after, err = r.stateAt(ctx, after.period, span.last.End); err != nil {
		return finding{}, err
	}
	return r.compareWitnesses(ctx, question{migration: m, expectedColumn: &before, column: after, final: final})
}

// runsDuring returns the runs in a column's life. If there are too many, the oldest are joined, with all that lies between.
func (r *Reader) runsDuring(ctx context.Context, life []column) (runs []run, _ error) {
	files, err := r.filesDuring(ctx, life)
	if err != nil {
		return nil, err
	}
	open := false // the next update continues the last run
	_, err = r.history.Pages.Writes(ctx, r.at(last(life).Until), life[0].After, func(w pageapi.CommitWrites) error {
		wrote := func(kinds pageapi.WriteKinds) bool {
			return w.Partial || slices.ContainsFunc(w.Files, func(f pageapi.FileWrites) bool { return files[f.File] && f.Kinds&kinds != 0 })
		}
		commit := mvcc.Commit(w.Commit)
		switch {
		case !w.DDL && !wrote(pageapi.Inserts|pageapi.Updates):
		case !r.hasLastingUpdates(ignoreSelected, commit):
			open = false
		case !wrote(pageapi.Updates):
		case open:
			runs[len(runs)-1].last = commit
		default:
			runs = append(runs, run{commit, commit})
			open = true
		}
		if len(runs) > maxComparisons {
			runs[1].first = runs[0].first
			runs = runs[1:]
		}
		return nil
	})
	return runs, err
}
