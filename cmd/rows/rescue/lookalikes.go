package rescue

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/rows/trace/rowtrace"
)

// This file finds the rows that got another key where the history does not show it, for --append: it has expired, or the
// target is on another server.
//
// The traits of a row are its rescued values outside the key. A staged row s is a lookalike if the target lacks its key, but
// has a row t with its traits: (4, 'Ann') is gone, and (40, 'Ann') is new. That is a conflict, with two exceptions:
//
//   - An unchanged row has those traits too, such as a quantity of 1. They identify no row then.
//   - The history shows that s was deleted.
//
// A row that got both another key and other traits cannot be told from a deleted one and a new one. The user is told so.

// presentNonKeyDigests is a temporary table with a digest of the traits of each unchanged row. removePresent fills it.
const presentNonKeyDigests = "pg_temp.everpage_present"

// nonKeyColumns returns the columns that have them.
func (a *appender) nonKeyColumns() []column {
	return slices.DeleteFunc(slices.Clone(a.targetColumns), func(c column) bool { return c.generated || slices.Contains(a.key, c) })
}

// removeLookalikes deletes the staged rows that are lookalikes. It follows removeSurvivors.
func (a *appender) removeLookalikes(ctx context.Context) error {
	if a.kinship == unrelatedTable || a.TrustKeys || a.AllowDuplicates || a.allPresent() {
		return nil
	}
	// The traits of unchanged rows make no lookalike, so there must be other rows.
	hasOthers, err := a.hasOtherRows(ctx)
	if err != nil || !hasOthers {
		return err
	}
	if !a.historyShowsAllWrites {
		a.note("the history does not show all writes to " + a.target() + ": a row that got another key counts as deleted, unless its other values identify it")
	}
	traits := a.nonKeyColumns()
	if len(traits) == 0 {
		return nil
	}
	lookalikes := fmt.Sprintf("%s s WHERE %s IN (SELECT %s FROM %s t EXCEPT TABLE %s) AND %s",
		staged, rowDigest("s", traits), rowDigest("t", traits), a.today.fromItem(), presentNonKeyDigests, a.isMissing())
	// The history follows the rows into this target, so it can clear the deleted ones. It is read only if there are
	// lookalikes.
	if a.kinship.followedByHistory() {
		found, err := a.execCount(ctx, "SELECT FROM "+lookalikes+" HAVING pg_catalog.count(*) > 0")
		if err != nil || found == 0 {
			return err
		}
		deleted, _, err := a.followRows(ctx, wasDeleted)
		if err != nil {
			return err
		}
		lookalikes += " AND NOT EXISTS (SELECT FROM " + deleted.FromItem() + " WHERE holder.leaf = s.everpage_leaf AND holder.tid = s.everpage_tid)"
	}
	rows, err := a.execCount(ctx, "DELETE FROM "+lookalikes)
	if err != nil {
		return err
	}
	return a.failOrSkip(rows, "may live on in "+a.target()+", which has their values under other keys (if keys never change, specify --trust-keys)")
}

// wasDeleted keeps the rows that the history shows leaving their table.
func wasDeleted(h rowtrace.Holder) bool {
	return h.Outcome == rowtrace.KeyVacated || h.Outcome == rowtrace.KeyRegained
}
