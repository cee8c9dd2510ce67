package undo

import (
	"fmt"
	"slices"
	"strings"
)

// Constraints are checked twice. Before anything is written, the tables as the plans would leave them are searched for
// violations, which become conflicts. Afterwards the real rows are checked, under the locks that PostgreSQL's own checks
// take, so that neither concurrent sessions nor the defaults of new columns can leave a violation behind.

// rowNumber, rowTable and rowTID name the plan's own columns next to those of the table.
const (
	rowNumber = `"everpage n"`
	rowTable  = `"everpage rel"`
	rowTID    = `"everpage tid"`
)

// updates reports whether the step's updates can change the keys of a side, or which rows belong to it.
func (s *step) updates(d side) bool {
	return d.root == s.now.oid && (d.bound != "" && s.has(updateRow) || slices.ContainsFunc(s.now.columns, func(c column) bool { return c.touched && d.covers(c) }))
}

func (s *step) addsKeys(d side) bool {
	return d.root == s.now.oid && (s.has(insertRow) || s.replaces(d)) || s.updates(d)
}

func (s *step) removesKeys(d side) bool {
	return d.root == s.now.oid && (s.has(deleteRow) || s.replaces(d)) || s.updates(d)
}

func (s *step) affects(d side) bool { return s.addsKeys(d) || s.removesKeys(d) }

// needs reports whether the checks of a side need a column's values in the plan.
func (s *step) needs(d side, c column) bool {
	return (d.bound != "" || d.covers(c)) && s.affects(d)
}

// recomputes reports whether updates may change a generated column of a constraint that the undo has to check, although
// the batch shows no change of it: the column was added later, or a merge gives its inputs a new combination.
func (s *step) recomputes(k *constraint, merge bool) bool {
	return (k.foreign || k.deferrable) && s.has(updateRow) && slices.ContainsFunc(s.now.columns, func(c column) bool {
		covers := func(d side) bool { return d.root == s.now.oid && slices.Contains(d.columns, c.number) }
		return c.generated && !c.touched && (merge || c.old < 0) && (covers(k.child) || covers(k.parent))
	})
}

// maySwap reports whether updated rows can take each other's values in an index.
func (s *step) maySwap(k *constraint) bool { return !k.foreign && s.updates(k.child) }

// keyList selects the keys as k0, k1 and so on.
func (d side) keyList() string {
	list := make([]string, len(d.keys))
	for i, key := range d.keys {
		list[i] = fmt.Sprintf("%s AS k%d", key, i)
	}
	return commas(list...)
}

func (d side) keyNames(alias string) string {
	list := make([]string, len(d.keys))
	for i := range d.keys {
		list[i] = fmt.Sprintf("%s.k%d", alias, i)
	}
	return commas(list...)
}

// current is a subquery for the keys that the table has.
func (d side) current() string {
	return fmt.Sprintf("(SELECT tableoid AS rel, ctid AS tid, xmin AS writer, %s FROM %s WHERE %s)", d.keyList(), d.from, allOf(d.predicate))
}

// after is a subquery for the keys that the planned rows will have.
func (s *step) after(d side) string {
	return s.planned(d, s.carried(), "after", "action NOT IN ('d', 'k')")
}

// before is a subquery for the keys that the planned rows have.
func (s *step) before(d side) string {
	return s.planned(d, s.referenced, "before", "action NOT IN ('i', 'k')")
}

func (s *step) planned(d side, columns func(column) bool, prefix, condition string) string {
	list := each(s.columns(columns), func(c column) string { return c.typed(field(prefix)(c)) + " AS " + c.quoted() })
	return fmt.Sprintf(`(SELECT %[1]s AS n, %[2]s AS rel, %[3]s AS tid, %[4]s
        FROM (SELECT %[5]s FROM %[6]s WHERE %[7]s) x WHERE %[8]s)`, rowNumber, rowTable, rowTID, d.keyList(),
		commas(append(list, "n AS "+rowNumber, "rel AS "+rowTable, "tid AS "+rowTID)...), s.plan, condition, allOf(d.bound, d.predicate))
}

// compare tests whether the keys of two subqueries match.
func (k *constraint) compare(left, right string, operators []string) string {
	list := make([]string, len(operators))
	for i, operator := range operators {
		list[i] = fmt.Sprintf("%s.k%d%s %s %s.k%[2]d", left, i, k.collations[i], operator, right)
		if k.nullsCompare && !k.foreign {
			list[i] = anyOf(list[i], fmt.Sprintf("%s.k%d IS NOT DISTINCT FROM NULL AND %s.k%[2]d IS NOT DISTINCT FROM NULL", left, i, right))
		}
	}
	return allOf(list...)
}

// refers tests whether child row c has to have a parent.
func (k *constraint) refers() string {
	if k.nullsCompare {
		return "pg_catalog.num_nonnulls(" + k.child.keyNames("c") + ") > 0"
	}
	return "pg_catalog.num_nulls(" + k.child.keyNames("c") + ") = 0"
}

// affecting returns the step that changes the keys of a side, or nil.
func (all steps) affecting(d side) *step {
	if i := slices.IndexFunc(all, func(s *step) bool { return s.affects(d) }); i >= 0 {
		return all[i]
	}
	return nil
}

// unplanned is a subquery for the keys of the rows that no plan changes.
func (all steps) unplanned(d side) string {
	s := all.affecting(d)
	if s == nil {
		return d.current()
	}
	return fmt.Sprintf("(SELECT * FROM %s x WHERE NOT EXISTS (SELECT FROM %s p WHERE p.rel = x.rel AND p.tid = x.tid))", d.current(), s.plan)
}

// reject makes conflicts of the planned rows whose numbers a query returns, each with the transaction to blame.
func (s *step) reject(why reason, query string) string {
	return fmt.Sprintf(`WITH violation (n, writer) AS (%s),
    removed AS (DELETE FROM %s p USING violation v WHERE p.n = v.n RETURNING p.n, p.selected, v.writer),
    listed AS (INSERT INTO %s SELECT %d, n, false, %s, writer FROM removed WHERE selected)
SELECT pg_catalog.count(*) > 0 OR everpage_again INTO everpage_again FROM removed;
`, query, s.plan, conflictsTable, s.id, why.sql())
}

const selectUnblamed = "SELECT c.n, NULL::pg_catalog.xid FROM "

// rejectMisfits checks the constraints that do not depend on the table's other rows. They may be newer than the old rows.
func (s *step) rejectMisfits() (sql string) {
	var nulls []string
	for _, c := range s.columns(func(c column) bool { return c.notNull && !c.generated && (c.touched || s.has(insertRow)) }) {
		nulls = append(nulls, fmt.Sprintf("WHEN after%s IS NULL AND (action = 'u' OR action = 'i' AND %t) THEN %s",
			c.slot, c.inserted() || !c.defaulted, misfitReason("column "+c.quoted()+" is NOT NULL now").sql()))
	}
	if len(nulls) > 0 {
		sql = fmt.Sprintf("WITH removed AS (DELETE FROM %s WHERE %s IS NOT NULL RETURNING n, %[2]s AS reason)\nINSERT INTO %s SELECT %d, n, false, reason FROM removed;\n",
			s.plan, "CASE "+strings.Join(nulls, " ")+" END", conflictsTable, s.id)
	}
	for _, k := range s.now.checks { // PostgreSQL checks those whose values are not planned
		planned := s.columns(func(c column) bool { return k.child.covers(c) && !c.generated && (c.inserted() || !s.has(insertRow)) })
		if s.addsKeys(k.child) && !k.tolerant && len(planned) == len(k.child.columns) {
			sql += s.reject(misfitReason(k.name), selectUnblamed+s.after(k.child)+" c")
		}
	}
	for _, k := range s.now.constraints {
		coexisted := k == s.key && len(s.table.Key) > 0 && len(s.owner.Set.Transactions) == 1 && !s.owner.ranDDL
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
func (all steps) resolve() string {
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
	round := countRound + all.join(roleTarget, all.rejectAdopting) + evaluating(sql.String())
	return evaluating(all.join(roleTarget, (*step).rejectMisfits)) + "everpage_count := 0;\n" + untilStable(untilStable(round)+withoutNestedLoops(adopted))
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

func notExists(from, condition string) string {
	return "NOT EXISTS (SELECT FROM " + from + " WHERE " + condition + ")"
}

// findsRows is EXISTS for a join that usually finds nothing. For EXISTS the planner counts on an early match, and may
// choose a nested loop that takes quadratic time without one.
func findsRows(query string) string {
	return "(SELECT pg_catalog.count(*) > 0 FROM (" + query + ") q)"
}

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
