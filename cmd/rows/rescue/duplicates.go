package rescue

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/trace/reference"
	"everpage/cmd/rows/trace/rowtrace"
)

// This file keeps --append from adding a row that its target still has. The row may be there in four ways:
//
//   - It is present: unchanged in all rescued columns. Comparing the values finds it.
//   - It was updated, and has its key. A unique index rejects the old version, so every row must be in one.
//   - It is a survivor: it has another key, as after a move to another partition. The history finds it, or else
//     lookalikes.go.
//   - It is in an inheritance child, which no index of the target covers.
//
// With AllowDuplicates, the rows that no index rejects are added. Present rows are still left out, unless the target has
// no unique index on the rescued columns at all.

const duplicatesAdvice = "rescue into a new table and merge manually, or accept that with --allow-duplicates"

// keysQuery describes the unique indexes of table $1 that use only some columns, whose names it takes. For each, it
// returns the condition under which the index identifies a row: 'true' if it always does, and 'false' if it is partial.
//
// Otherwise the condition says that the nullable parts of the key are not NULL, because NULLs never collide.
// indnullsnotdistinct is read through to_jsonb, since PostgreSQL 14 lacks that column.
const keysQuery = `
	SELECT CASE
	    WHEN indpred IS NOT NULL THEN 'false'
	    WHEN to_jsonb(i) ->> 'indnullsnotdistinct' = 'true' THEN 'true'
	    ELSE (
	        SELECT coalesce(string_agg('(' || pg_get_indexdef(indexrelid, k, false) || ') IS NOT NULL', ' AND '), 'true')
	        FROM generate_series(1, indnkeyatts) k
	        WHERE NOT EXISTS (
	            SELECT FROM pg_attribute WHERE attrelid = indrelid AND attnum = indkey[k - 1] AND ` + sqlscript.NotNull + `))
	    END
	FROM pg_index i
	WHERE indrelid = $1::oid AND indisunique AND indisvalid
	  AND NOT EXISTS (SELECT FROM pg_attribute WHERE ` + inIndexKey + ` AND attname <> ALL (ARRAY[%s]::name[]))`

// uniqueColumnsQuery lists the columns on which the unique indexes of table $1 depend.
const uniqueColumnsQuery = `SELECT attname FROM pg_index JOIN pg_attribute ON ` + inIndexKey + ` WHERE indrelid = $1::oid AND indisunique`

// inIndexKey tests whether a row of pg_attribute is a key column of a row of pg_index, or occurs in its expressions.
const inIndexKey = `attrelid = indrelid AND attnum > 0 AND (
	attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1])
	OR (indexprs IS NOT NULL AND attnum IN (
	    SELECT refobjsubid FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = indexrelid AND refobjid = indrelid)))`

// digest hashes the rescued columns of row r, other than generated ones.
func (a *appender) digest() string {
	return rowDigest("r", slices.DeleteFunc(slices.Clone(a.targetColumns), func(c column) bool { return c.generated }))
}

// deletePresent deletes the staged rows that the target has, each as often as the target has it, and records them in
// presentNonKeyDigests. It takes the target's rows, and the digests of row r and of its traits.
const deletePresent = `
	WITH rescued (id, digest) AS (SELECT ctid, %[2]s FROM ` + staged + ` r),
	     numbered AS (SELECT *, pg_catalog.row_number() OVER (PARTITION BY digest) AS nth FROM rescued),
	     existing (digest, copies) AS (SELECT %[2]s, pg_catalog.count(*) FROM %[1]s r GROUP BY 1),
	     present AS (
	         DELETE FROM ` + staged + ` r
	         WHERE ctid IN (SELECT id FROM numbered JOIN existing USING (digest) WHERE nth <= copies)
	         RETURNING %[3]s)
	INSERT INTO ` + presentNonKeyDigests + ` TABLE present`

// removePresent deletes the staged rows that are present. It fails if no index would recognize one of the others.
func (a *appender) removePresent(ctx context.Context) (err error) {
	a.result.Present, err = a.execCount(ctx, fmt.Sprintf(deletePresent, a.today.fromItem(), a.digest(), rowDigest("r", a.nonKeyColumns())))
	if err != nil || a.AllowDuplicates {
		return err
	}
	// a.uniqueIndexConditions has the conditions from keysQuery.
	unidentified, err := a.exists(ctx, staged+" WHERE NOT (("+strings.Join(a.uniqueIndexConditions, ") OR (")+"))")
	if unidentified {
		return fmt.Errorf("the unique indexes of %s are partial, or the rescued rows have NULL in them, so rows that were updated since would be duplicated: %s", a.target(), duplicatesAdvice)
	}
	return err
}

// placeInSource are the staged columns by which the history names a row.
var placeInSource = []transfer{
	{column{name: "everpage_leaf", typ: "oid"}, "tableoid"},
	{column{name: "everpage_tid", typ: "tid"}, "ctid"},
}

// guardsSurvivors reports whether the target may have survivors, and must not get them twice.
func (a *appender) guardsSurvivors() bool { return a.kinship.followedByHistory() && !a.AllowDuplicates }

// isPartition reports whether the target is one. Its survivors may then be in its siblings.
func (a *appender) isPartition() bool { return a.today.root != a.today.oid }

// removeSurvivors deletes the staged rows that are survivors, which are conflicts. It follows removePresent.
func (a *appender) removeSurvivors(ctx context.Context) error {
	if !a.guardsSurvivors() || a.allPresent() {
		return nil
	}
	possible, err := a.mayHaveSurvivors(ctx)
	if err != nil || !possible {
		return err
	}
	survivors, err := a.findSurvivors(ctx)
	if err != nil {
		return err
	}
	rows, err := a.execCount(ctx, fmt.Sprintf("DELETE FROM %s WHERE (everpage_leaf, everpage_tid) IN (SELECT leaf, tid FROM %s)", staged, survivors.FromItem()))
	if err != nil {
		return err
	}
	return a.failOrSkip(rows, "may live on in "+a.target()+" under other keys, or in other partitions")
}

// mayHaveSurvivors reports whether any row of today may be a survivor. Even one that counts as present may be: if
// (4, 'Ann') is deleted, and (1, 'Ann') gets the key 4, it looks as if only row 1 had been deleted. So there is no survivor
// only if the target has nothing but present rows, and the history shows none of those losing its key.
func (a *appender) mayHaveSurvivors(ctx context.Context) (bool, error) {
	if a.isPartition() {
		return true, nil
	}
	hasOthers, err := a.hasOtherRows(ctx)
	if err != nil {
		return false, err
	}
	if hasOthers || a.result.Present == 0 {
		return hasOthers, nil
	}
	// The list of rows that ever lost their keys has all deleted ones, so it is made only if a row got another key.
	rekeyed, _, err := a.followRekeyed(ctx)
	if err != nil || rekeyed.Len() == 0 {
		return false, err
	}
	displaced, _, err := a.followRows(ctx, everLostKey)
	if err != nil {
		return false, err
	}
	// The present rows are no longer staged.
	return a.exists(ctx, fmt.Sprintf("(SELECT leaf, tid FROM %s EXCEPT SELECT everpage_leaf, everpage_tid FROM %s) present", displaced.FromItem(), staged))
}

// hasOtherRows reports whether the target has more than the present rows.
func (a *appender) hasOtherRows(ctx context.Context) (bool, error) {
	return a.exists(ctx, fmt.Sprintf("%s OFFSET %d", a.today.fromItem(), a.result.Present))
}

// followRows is traceKeys for all rescued rows, and the key that they had in the source.
func (a *appender) followRows(ctx context.Context, keep func(rowtrace.Holder) bool) (*reference.Holders, reach, error) {
	const excludedColumns = ""
	key, err := firstColumn(session.Query(ctx, a.source.conn, fmt.Sprintf(keyQuery, excludedColumns), a.table.oid))
	if err != nil {
		return nil, reach{}, err
	}
	return a.traceKeys(ctx, keyQuestion{table: a.table.oid, key: key, keep: keep})
}

// followRekeyed lists the rows that got another key: the one that the source had, or one that the target has.
func (a *appender) followRekeyed(ctx context.Context) (*reference.Holders, reach, error) {
	unique, err := firstColumn(session.Query(ctx, a.conn, uniqueColumnsQuery, a.today.oid))
	if err != nil {
		return nil, reach{}, err
	}
	isUnique := func(i int) bool { return slices.Contains(unique, a.targetColumns[i].name) }
	// h.Changed has the indexes of the columns that were updated since.
	survives := func(h rowtrace.Holder) bool {
		return h.Outcome == rowtrace.KeyChanged || slices.ContainsFunc(h.Changed, isUnique)
	}
	return a.followRows(ctx, survives)
}

// findSurvivors lists the rows that may be survivors.
//
// Without the later history, only the keys can decide. That needs TrustKeys in a partitioned table, where each key must
// include the partition's columns, and so changes with a date or a status.
func (a *appender) findSurvivors(ctx context.Context) (*reference.Holders, error) {
	survivors, later, err := a.followRekeyed(ctx)
	if err != nil {
		return nil, err
	}
	if !later.complete && !a.TrustKeys && (a.today.partitioned || a.isPartition()) {
		return nil, fmt.Errorf("the history cannot tell a deleted row of %s from one that has moved to another partition, which would be duplicated: "+
			"if keys never change, specify --trust-keys", a.target())
	}
	return survivors, nil
}

// checkChildren fails if the staged rows may live on in tables that inherit from the target. Any row of a new child may
// have been moved there. In a child that the source has too, only a row that equals a staged one counts.
func (a *appender) checkChildren(ctx context.Context) error {
	if a.AllowDuplicates {
		return nil
	}
	for _, child := range a.today.inheritanceChildren {
		suspects := "ONLY " + child
		if slices.Contains(a.table.inheritanceChildren, child) { // it had rows of its own already
			suspects += fmt.Sprintf(" r WHERE %[1]s IN (SELECT %[1]s FROM %s r)", a.digest(), staged)
		}
		found, err := a.exists(ctx, suspects)
		if err != nil {
			return err
		}
		if found {
			return fmt.Errorf("table %s inherits from %s and may hold some of the rescued rows, which would be duplicated: %s", child, a.target(), duplicatesAdvice)
		}
	}
	return nil
}
