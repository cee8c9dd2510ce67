package apply

import (
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/rows/undo/plan"
)

// Constraints are checked twice. Before anything is written, the tables as the plans would leave them are searched for
// violations, which become conflicts. Afterwards the real rows are checked, under the locks that PostgreSQL's own checks
// take, so that neither concurrent sessions nor the defaults of new columns can leave a violation behind.

// rejectMisfits checks the constraints that do not depend on the table's other rows. They may be newer than the old rows.
func (s *step) rejectMisfits() (sql string) {
	var nulls []string
	for _, c := range s.columns(func(c column) bool { return c.notNull && !c.generated && (c.touched || s.Has(plan.Insert)) }) {
		nulls = append(nulls, fmt.Sprintf("WHEN after%s IS NULL AND (action = 'u' OR action = 'i' AND %t) THEN %s",
			c.slot, c.inserted() || !c.defaulted, misfitReason("column "+c.quoted()+" is NOT NULL now").sql()))
	}
	if len(nulls) > 0 {
		sql = fmt.Sprintf("WITH removed AS (DELETE FROM %s WHERE %s IS NOT NULL RETURNING n, %[2]s AS reason)\nINSERT INTO %s SELECT %d, n, false, reason FROM removed;\n",
			s.planned, "CASE "+strings.Join(nulls, " ")+" END", conflictsTable, s.id)
	}
	for _, k := range s.now.checks { // PostgreSQL checks those whose values are not planned
		planned := s.columns(func(c column) bool { return k.child.covers(c) && !c.generated && (c.inserted() || !s.Has(plan.Insert)) })
		if s.addsKeys(k.child) && !k.tolerant && len(planned) == len(k.child.columns) {
			sql += s.reject(misfitReason(k.name), selectUnblamed+s.after(k.child)+" c")
		}
	}
	for _, k := range s.now.constraints {
		coexisted := k == s.key && len(s.Table.Key) > 0 && len(s.program.plan.Outline.Set.Transactions) == 1 && !s.program.plan.RanDDL
		defaulted := slices.ContainsFunc(s.columns(k.child.covers), func(c column) bool { return c.old < 0 && c.missing == nil })
		if k.sortable && s.addsKeys(k.child) && !coexisted && !defaulted {
			var keys []string
			for i, collation := range k.collations {
				keys = append(keys, fmt.Sprintf("k%d%s", i, collation))
			}
			sql += s.reject(reason{codeDuplicate, "another row of the undo has the same key in index " + k.name}, fmt.Sprintf(
				"%s(SELECT n, pg_catalog.count(*) OVER (PARTITION BY %s) AS claims FROM %s a WHERE %t OR pg_catalog.num_nulls(%s) = 0) c WHERE claims > 1",
				selectUnblamed, commas(keys...), s.after(k.child), k.nullsCompare, k.child.keyNames("a")))
		}
	}
	return sql
}

// resolve takes the rows that would violate a constraint out of the plans. Leaving one row alone can put another in
// conflict, so it repeats until none is left.
func (all steps) resolve(cutShort string) string {
	var sql strings.Builder
	for _, s := range all {
		if s.role != roleTarget {
			continue
		}
		reject := func(why reason, query string) { sql.WriteString(s.reject(why, query)) }
		for _, k := range s.now.constraints {
			if !k.foreign {
				if s.addsKeys(k.child) {
					reject(reason{codeDuplicate, "another row is in the way in index " + k.name}, fmt.Sprintf("SELECT a.n, t.writer FROM %s a JOIN %s t ON %s",
						s.after(k.child), all.unplanned(k.child), k.compare("t", "a", k.operators)))
				}
				continue
			}
			if s.addsKeys(k.child) && !k.tolerant {
				reject(reason{codeMissingParent, "the row that it refers to by foreign key " + k.name + " does not exist"},
					selectUnblamed+all.orphans(s, k))
			}
			if s.removesKeys(k.parent) {
				reject(reason{codeReferenced, "a row refers to it by foreign key " + k.name}, fmt.Sprintf("SELECT b.n, c.writer FROM %s b JOIN %s c ON %s WHERE %s",
					s.before(k.parent), all.unplanned(k.child), k.compare("b", "c", k.operators),
					notExists(s.after(k.parent)+" p", k.compare("p", "b", k.parentEquals))))
			}
		}
	}
	adopted := all.join(roleParent, all.rejectStrangers)
	for _, l := range all.links() {
		adopted += l.rejectAdopted()
	}
	// The inner loop finds all orphans first, so that they are not reported as having another parent.
	round := cutShort + countRound + all.join(roleTarget, all.rejectAdopting) + evaluating(sql.String())
	search := searchLabel + untilStable(untilStable(round)+withoutNestedLoops(adopted))
	return evaluating(all.join(roleTarget, (*step).rejectMisfits)) + "everpage_count := 0;\n" + search
}

// orphans is a FROM clause for the planned rows c that would lack their parents.
func (all steps) orphans(s *step, k *constraint) string {
	orphan := []string{k.refers(), notExists(all.unplanned(k.parent)+" p", k.compare("p", "c", k.operators))}
	if parent := all.affecting(k.parent); parent != nil {
		orphan = append(orphan, notExists(parent.after(k.parent)+" p", k.compare("p", "c", k.operators)))
	}
	return s.after(k.child) + " c WHERE " + allOf(orphan...)
}

// countRound ends an attempt whose search does not settle. Other sessions may keep taking the keys of planned rows.
const countRound = `everpage_count := everpage_count + 1;
IF everpage_count > 20 AND NOT ` + writersExcluded + ` THEN RAISE lock_not_available; END IF;
`

// verify checks the constraints that a replica session skips.
func (s *step) verify() string {
	var sql strings.Builder
	for _, k := range s.now.constraints {
		violated := func(query string) {
			fmt.Fprintf(&sql, "IF %s THEN\n    %s\nEND IF;\n", findsRows(query), raise("the undo would violate constraint "+k.name,
				"If another session was changing the table, try again. Otherwise leave the rows out with --table and --where."))
		}
		written := fmt.Sprintf("%s w JOIN %s c ON c.rel = w.rel AND c.tid = w.tid", s.written, k.child.current())
		if k.deferrable && s.addsKeys(k.child) { // the table is locked
			violated(fmt.Sprintf("SELECT FROM %s JOIN %s t ON %s AND NOT (t.rel = c.rel AND t.tid = c.tid)",
				written, k.child.current(), k.compare("t", "c", k.operators)))
		}
		if k.foreign && !k.tolerant && s.addsKeys(k.child) {
			violated(fmt.Sprintf("SELECT FROM (SELECT DISTINCT %s FROM %s WHERE %s) c WHERE %s", k.child.keyNames("c"), written, k.refers(),
				notExists(k.parent.current()+" p", k.compare("p", "c", k.operators)+" FOR KEY SHARE")))
		}
		if k.foreign && s.removesKeys(k.parent) { // the parents' locks keep new children out
			violated(fmt.Sprintf("SELECT FROM %s b JOIN %s c ON %s WHERE %s", s.before(k.parent), k.child.current(),
				k.compare("b", "c", k.operators), notExists(k.parent.current()+" p", k.compare("p", "b", k.parentEquals))))
		}
	}
	return sql.String()
}
