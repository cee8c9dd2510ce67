package rescue

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/trace/reference"
	"everpage/cmd/rows/trace/rowtrace"
)

// This file finds the parents that appended rows must not refer to. A suspect is a referenced row of the source that may
// have been without its key at some time. It is in conflict if the destination's row with that key is another one:
//
//   - The history shows that the suspect got another key.
//   - Their values differ, unless the history shows that the suspect returned and was updated afterwards.
//   - The suspect refers to a row in conflict. After TRUNCATE ... RESTART IDENTITY, Bob's order (1, customer 1) looks
//     exactly like Ann's, and must not get her items.
//
// Each foreign key has a temporary table of suspects, in which everpage_conflict marks those in conflict.
//
// In the SQL, p is a row of a parent and s a row of its child.

// ancestry is the search through the target's parents and their ancestors.
type ancestry struct {
	*appender
	tables  []string // the temporary tables of suspects that have been created
	updates []string // each passes conflicts from one of those tables to another
	advice  string   // added to the message if a conflict is due to the lack of history
}

// has reports whether the suspects of a foreign key have been staged.
func (a *ancestry) has(k foreignKey) bool { return slices.Contains(a.tables, k.suspectsTable) }

// propagate runs the updates until none finds a new conflict. Foreign keys may form cycles.
func (a *ancestry) propagate(ctx context.Context) error {
	for found := true; found; {
		found = false
		for _, update := range a.updates {
			rows, err := a.execCount(ctx, update)
			if err != nil {
				return err
			}
			found = found || rows > 0
		}
	}
	return nil
}

// add stages the suspects of a foreign key, and those of their ancestors. It does nothing if the source lacks the parent
// or its key.
//
// child is the table that has the foreign key; only the parents that its old rows refer to are of interest. The search
// continues with the parent's own foreign keys only if some suspect is not in conflict yet.
func (a *ancestry) add(ctx context.Context, k foreignKey, child *pairing) error {
	if a.has(k) {
		return nil
	}
	parent, err := a.pairParent(ctx, k)
	if err != nil || parent == nil {
		return err
	}
	key := parent.oldNames(k.Key)
	// oldNames leaves out the columns that the source lacks.
	if len(key) < len(k.Key) {
		return nil
	}
	_, columns := parent.commonColumns()
	create := fmt.Sprintf("CREATE TEMPORARY TABLE %s (%s)", k.suspectsTable, definitions(slices.Concat(columns, verdictColumns)))
	if err := session.Exec(ctx, a.conn, create); err != nil {
		return err
	}
	a.tables = append(a.tables, k.suspectsTable)

	referenced := parent.pastRows() + " p"
	if k.BuiltIn() { // otherwise the source may lack the operators, and all parents count as referenced
		referenced += fmt.Sprintf(" WHERE EXISTS (SELECT FROM %s s WHERE %s)", child.pastRows(), k.Elsewhere().Refers("s", "p"))
	}
	question := keyQuestion{table: parent.past.oid, key: key, rows: referenced, keep: everLostKey}
	if err := a.findSuspects(ctx, k, parent, question); err != nil {
		return err
	}
	undecided, err := a.exists(ctx, k.suspectsTable+" WHERE NOT everpage_conflict")
	if err != nil || !undecided {
		return err
	}
	upward, err := a.foreignKeys(ctx, k.parent.oid, columns)
	if err != nil {
		return err
	}
	for _, next := range upward {
		if err := a.add(ctx, next, parent); err != nil {
			return fmt.Errorf("table %s: %w", next.parent.quoted(), err)
		}
		if a.has(next) {
			a.updates = append(a.updates, "UPDATE "+k.suspectsTable+" s SET everpage_conflict = true WHERE NOT everpage_conflict AND "+next.inConflict())
		}
	}
	return nil
}

// formerParentQuery finds the logged table that has OID $1, or else name $2.
const formerParentQuery = `
	SELECT oid FROM pg_class
	WHERE oid IN ($1::oid, to_regclass($2)) AND relkind IN ('r', 'p') AND relpersistence = 'p'
	ORDER BY oid <> $1::oid`

// pairParent finds a parent in the source: the table from which the batch fills it, or itself, or else the one that had its
// name. It returns nil if there is none.
func (a *ancestry) pairParent(ctx context.Context, k foreignKey) (*pairing, error) {
	if k.batchFillsParent() {
		return a.pair(ctx, k.parentJob.table, k.parent)
	}
	oid := "0" // of no table
	if a.origin.sameCluster {
		oid = k.parent.oid
	}
	found, err := firstColumn(session.Query(ctx, a.source.conn, formerParentQuery, oid, k.parent.quoted()))
	if err != nil || len(found) == 0 {
		return nil, err
	}
	return a.pair(ctx, &table{oid: found[0]}, k.parent)
}

// findSuspects fills a foreign key's table of suspects. q asks about the referenced rows. At first all of those are
// staged, so that any difference in their values is a conflict. There are then three cases:
//
//   - The destination's parent is a copy under another name, or is filled from a view. All remain suspects.
//   - The history does not describe the destination's parent, because it is incomplete or the table is not the one that
//     it knows. All remain suspects, unless the user trusts the keys.
//   - Otherwise the suspects are staged again, without the rows that have kept their keys. Those may have been updated.
func (a *ancestry) findSuspects(ctx context.Context, k foreignKey, parent *pairing, q keyQuestion) error {
	_, columns := parent.commonColumns()
	differing, err := a.stageSuspects(ctx, k, columns, "false, false FROM "+q.rows)
	if err != nil {
		return err
	}
	isCopy := parent.kinship != originalTable && parent.past.quoted() != k.parent.quoted()
	if isCopy || parent.past.isView() {
		return nil
	}
	holders, later, err := a.traceKeys(ctx, q)
	if err != nil {
		return err
	}
	// A clone keeps the files that the primary has replaced since.
	knownFile := later.filesAtEnd[k.parent.file] || (!k.batchFillsParent() && parent.past.file == k.parent.file)
	described := later.complete && knownFile && parent.kinship.followedByHistory()
	if !described && !a.TrustKeys {
		if differing > 0 {
			a.advice = " (" + trustAdvice + ")"
		}
		return nil
	}
	if differing > 0 {
		a.note("referenced rows of " + k.parent.quoted() + " that differ count as updated, unless the history shows that other rows took their keys")
	}
	displaced := reference.Has(rowtrace.KeyChanged)
	if k.batchFillsParent() { // the batch may add such a row again
		displaced = "false"
	}
	_, err = a.stageSuspects(ctx, k, columns, fmt.Sprintf("%s, %s FROM %s p %s WHERE NOT %s",
		displaced, reference.Has(rowtrace.KeyRegained), parent.pastRows(), holders.Join(), reference.Has(rowtrace.KeyKept)))
	return err
}

// verdictColumns follow the parent's own columns in a table of suspects. everpage_returned says that the history shows
// the row returning to its key, so that different values are only a later update.
var verdictColumns = []column{{name: "everpage_conflict", typ: "boolean"}, {name: "everpage_returned", typ: "boolean"}}

// stageSuspects replaces the suspects with rows p of the source, and marks and counts those that differ in the destination.
// selection is the end of their query: the values of verdictColumns, and the FROM clause.
func (a *ancestry) stageSuspects(ctx context.Context, k foreignKey, columns []column, selection string) (int64, error) {
	if err := session.Exec(ctx, a.conn, "TRUNCATE "+k.suspectsTable); err != nil {
		return 0, err
	}
	values := fields("p", columns)
	err := a.underComparisonSettings(ctx, func() error {
		return a.source.underUserPath(ctx, func() error {
			_, err := a.sink.copy(ctx, k.suspectsTable, quotedNames(slices.Concat(columns, verdictColumns)), "SELECT "+values+", "+selection)
			return err
		})
	})
	if err != nil {
		return 0, err
	}
	// lacks tests that no row t of the parent has the key of suspect p and meets a condition.
	lacks := func(condition string) string {
		return fmt.Sprintf("NOT EXISTS (SELECT FROM %s t WHERE %s AND %s)", k.parent.fromItem(), k.SameKey("t", "p"), condition)
	}
	// Unless an earlier job of the batch has filled the parent, a suspect whose key no row has is no conflict.
	if !a.runsAfter(k.parentJob) { // a missing parent may still come; if not, the foreign key fails
		if _, err := a.execCount(ctx, "DELETE FROM "+k.suspectsTable+" p WHERE "+lacks("true")); err != nil {
			return 0, err
		}
	}
	differs := lacks(fmt.Sprintf("ROW(%s)::pg_catalog.text = ROW(%s)::pg_catalog.text", fields("t", columns), values))
	differing, err := a.execCount(ctx, "UPDATE "+k.suspectsTable+" p SET everpage_conflict = true WHERE NOT everpage_returned AND "+differs)
	if err != nil {
		return 0, err
	}
	return differing, session.Exec(ctx, a.conn, "ANALYZE "+k.suspectsTable+" (everpage_conflict)")
}
