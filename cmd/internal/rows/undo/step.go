package undo

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/session"
)

// step generates the PL/pgSQL statements that undo one batch. They use three temporary tables:
//
//   - staged has the batch: for column 3, the text before (old3, if it changed) and after (new3) the transaction,
//     and the transaction that wrote the old version (prior).
//   - plan has the rows to write: where they are, whether to revert column 3 (revert3), and its text now (before3) and
//     after the undo (after3). Besides insertRow, updateRow and deleteRow its action may be 'r', for a row that is
//     updated by deleting and inserting it.
//   - written has the place and a digest of each row that was written.
//
// A row is the version that a transaction left if its xmin is that transaction's. When several are undone, the program's
// own writes hide that, so restoredTable has the xmin that each such row stands for. It goes by the row's place, which
// cannot be reused while the program's transaction is open.
//
// The statements may run under the database's search path, after pg_catalog. They therefore qualify function names, and
// use unqualified operators only where pg_catalog has an exact match.
type step struct {
	*batch
	id                    int
	now                   *table
	key                   *constraint // nil if there is none
	staged, plan, written string
	filtered              bool   // by Options.Where
	newer, older          bool   // such a transaction has a step for the same table
	names                 []byte // its rows of namesTable, as COPY text
}

func newStep(id int, b *batch, now *table) *step {
	name := func(kind string) string { return fmt.Sprintf("pg_temp.everpage_%s_%d", kind, id) }
	s := &step{batch: b, id: id, now: now, staged: name("staged"), plan: name("plan"), written: name("written")}
	for _, c := range now.constraints {
		if c.identifies && s.key == nil && !slices.ContainsFunc(c.child.columns, func(n int) bool { return s.position(n) < 0 }) {
			s.key = c
		}
	}
	return s
}

// position returns the index in the batch of the column with a number, or -1 if it was added later.
func (b *batch) position(number int) int {
	return slices.IndexFunc(b.table.Columns, func(c rowchange.Column) bool { return c.Number == number })
}

func (s *step) known(c column) bool { return s.position(c.number) >= 0 }

// stored reports whether the batch has values of a column that can be written.
func (s *step) stored(c column) bool { return s.known(c) && !c.generated }

// touched reports whether one of the batch's updates changed the column with a number.
func (s *step) touched(number int) bool {
	return s.position(number) >= 0 && s.updated[s.position(number)]
}

func (s *step) reverted(c column) bool { return !c.generated && s.touched(c.number) }

func (s *step) added(c column) bool { return !s.known(c) && !c.generated }

// carried reports whether the plan has a column's value after the undo.
func (s *step) carried(c column) bool {
	whole := s.actions[insertRow] || len(s.now.triggers) > 0 ||
		slices.ContainsFunc(s.now.columns, func(c column) bool { return c.always && s.touched(c.number) })
	return whole || s.touched(c.number) || slices.ContainsFunc(s.now.constraints, func(k *constraint) bool {
		return s.maySwap(k) || k.foreign && (s.needs(k.child, c) || s.needs(k.parent, c))
	})
}

// referenced reports whether the plan has a column's value before the undo.
func (s *step) referenced(c column) bool {
	return slices.ContainsFunc(s.now.constraints, func(k *constraint) bool { return k.foreign && s.needs(k.parent, c) })
}

// columns returns the table's current columns for which keep is true.
func (s *step) columns(keep func(column) bool) []column {
	return slices.DeleteFunc(slices.Clone(s.now.columns), func(c column) bool { return !keep(c) })
}

func each(columns []column, expression func(column) string) []string {
	list := make([]string, len(columns))
	for i, c := range columns {
		list[i] = expression(c)
	}
	return list
}

// field names the column of a temporary table that belongs to a column of the table, such as s.new3.
func field(prefix string) func(column) string {
	return func(c column) string { return prefix + strconv.Itoa(c.number) }
}

// printed is the output of the column's type for row t. A cast to text would differ for some types. Unlike IS NULL, the
// test is false for a composite value whose fields are NULL.
func printed(c column) string {
	function := "pg_catalog.concat"
	if c.qualified() {
		function = printFunction
	}
	return fmt.Sprintf(`(CASE WHEN t.%[1]s IS DISTINCT FROM NULL THEN %[2]s(t.%[1]s) END COLLATE "C")`, c.quoted(), function)
}

func unchanged(c column) string { return printed(c) + " IS NOT DISTINCT FROM " + field("s.new")(c) }

// changed tests whether the transaction changed a column of row s.
func (s *step) changed(c column) string {
	return fmt.Sprintf("pg_catalog.get_bit(s.changed, %d) = 1", s.position(c.number))
}

func commas(items ...string) string { return strings.Join(items, ", ") }

func allOf(conditions ...string) string { return joinConditions(conditions, " AND ", "true") }

func anyOf(conditions ...string) string { return joinConditions(conditions, " OR ", "false") }

func joinConditions(conditions []string, operator, empty string) string {
	conditions = slices.DeleteFunc(slices.Clone(conditions), func(c string) bool { return c == "" })
	if len(conditions) == 0 {
		return empty
	}
	return "(" + strings.Join(conditions, operator) + ")"
}

func textArray(items []string) string {
	return "(ARRAY[" + commas(items...) + `]::pg_catalog.text[] COLLATE "C")`
}

// filter removes the staged rows for which a condition held neither before nor after the transaction.
func (s *step) filter(condition string) string {
	version := func(except byte, value func(column) string) string {
		list := each(s.columns(s.known), func(c column) string { return c.typed(value(c)) + " AS " + c.quoted() })
		return fmt.Sprintf("SELECT %s FROM %s s WHERE action <> '%c'", commas(append(list, "n AS "+rowNumber)...), s.staged, except)
	}
	before := version(deleteRow, func(c column) string {
		return fmt.Sprintf("CASE WHEN %s THEN s.old%[2]d ELSE s.new%[2]d END", s.changed(c), c.number)
	})
	return "EXECUTE " + session.Literal(fmt.Sprintf(
		"WITH selected AS MATERIALIZED (SELECT %s AS n FROM (%s UNION ALL %s) %s WHERE (%s\n)) DELETE FROM %s s WHERE action <> 'k' AND NOT EXISTS (SELECT FROM selected WHERE n = s.n)",
		rowNumber, before, version(insertRow, field("s.new")), pgx.Identifier{s.now.relation}.Sanitize(), condition, s.staged)) + ";\n"
}

// ours tests whether a transaction is one of those that are undone, or the one that undoes them.
func ours(xid string) string { return "(" + xid + " IN (SELECT xid FROM " + xidsTable + "))" }

// own tests whether a transaction is the batch's, or one of its subtransactions.
func (b *batch) own(xid string) string {
	return fmt.Sprintf("(%s IN (SELECT xid FROM %s WHERE top = '%d'))", xid, xidsTable, b.transaction.XID)
}

// writer is the transaction whose version row t is, or has been restored to.
func (s *step) writer() string {
	if !s.newer {
		return "t.xmin"
	}
	return "coalesce((SELECT r.writer FROM " + restoredTable + " r WHERE r.tid = t.ctid AND r.rel = t.tableoid), t.xmin)"
}

// restore records the rows of a table with the columns rel, tid and prior as restored.
func (s *step) restore(table, condition string) string {
	if !s.older {
		return ""
	}
	return fmt.Sprintf("INSERT INTO %s SELECT rel, tid, prior FROM %s s WHERE %s\n    ON CONFLICT (tid, rel) DO UPDATE SET writer = excluded.writer;\n",
		restoredTable, table, condition)
}

// matches is the FROM clause that pairs each staged row s with the table's row t. The pairs are in the table's order, so
// that locking and writing each pass over its pages once.
func (s *step) matches() string {
	const order = " ORDER BY t.tableoid, t.ctid"
	if s.key != nil {
		var equal []string
		for i, key := range s.key.child.keys {
			for _, c := range s.now.columns {
				if key == c.name || key == c.quoted() {
					equal = append(equal, fmt.Sprintf("t.%s::%s %s %s", key, c.base, s.key.operators[i], c.typed(field("s.new")(c))))
				}
			}
		}
		return fmt.Sprintf("%s s JOIN %s t ON %s WHERE s.action <> 'i'%s FOR NO KEY UPDATE OF t", s.staged, s.now.from, allOf(equal...), order)
	}
	// The table is locked. Equal rows are paired by number, beginning with those that the transaction wrote.
	stored := s.columns(s.stored)
	staged, current := textArray(each(stored, field("s.new")))+"::pg_catalog.text", textArray(each(stored, printed))+"::pg_catalog.text"
	return fmt.Sprintf(`(SELECT s.*, %[1]s AS whole, pg_catalog.row_number() OVER (PARTITION BY %[1]s ORDER BY action = 'k', n) AS nth FROM %[3]s s WHERE action <> 'i') s
    JOIN (SELECT t.tableoid AS rel, t.ctid AS tid, %[2]s AS whole, pg_catalog.row_number() OVER (PARTITION BY %[2]s ORDER BY NOT %[5]s) AS nth
        FROM %[4]s t WHERE %[2]s IN (SELECT %[1]s FROM %[3]s s WHERE action <> 'i')) m USING (whole, nth)
    JOIN %[4]s t ON t.tableoid = m.rel AND t.ctid = m.tid`, staged, current, s.staged, s.now.from, s.own(s.writer())) + order
}

// match locks the rows and fills the plan. A row that is not the version that the transaction wrote is a conflict,
// unless it can be merged.
func (s *step) match(merge bool) string {
	same := "true" // only a row that is to be deleted is compared as a whole
	if s.actions[deleteRow] {
		same = anyOf("s.action <> 'd'", allOf(each(s.columns(s.stored), unchanged)...))
	}
	list := []string{"s.n", "s.action", "s.prior", "s.changed", "t.tableoid AS rel", "t.ctid AS tid", s.writer() + " AS writer", same + " AS same"}
	for _, c := range s.now.columns {
		after := printed(c)
		if s.touched(c.number) {
			revert := allOf(s.changed(c), unchanged(c))
			list = append(list, revert+" AS "+field("revert")(c))
			after = fmt.Sprintf("CASE WHEN %s THEN s.old%d ELSE %s END", revert, c.number, after)
		}
		if s.carried(c) {
			list = append(list, after+" AS "+field("after")(c))
		}
		if s.referenced(c) {
			list = append(list, printed(c)+" AS "+field("before")(c))
		}
	}
	sql := fmt.Sprintf("CREATE TEMPORARY TABLE %s ON COMMIT DROP AS SELECT %s\n    FROM %s;\n", s.plan, strings.Join(list, ",\n    "), s.matches())
	if s.actions[keepRow] {
		sql += s.restore(s.plan, "action = 'k' AND "+s.own("writer")) + "DELETE FROM " + s.plan + " WHERE action = 'k';\n"
	}
	sql += "ANALYZE " + s.plan + " (n);\n"

	gone := reasonGone
	if s.key == nil {
		gone = reasonGoneKeyless
	}
	sql += fmt.Sprintf(`IF (SELECT pg_catalog.count(*) FROM %[1]s) <> (SELECT pg_catalog.count(*) FROM %[2]s WHERE action IN ('u', 'd')) THEN
    INSERT INTO %[3]s SELECT %[4]d, n, false, %[5]s FROM %[2]s s WHERE action IN ('u', 'd') AND NOT EXISTS (SELECT FROM %[1]s p WHERE p.n = s.n);
END IF;
`, s.plan, s.staged, conflictsTable, s.id, session.Literal(gone))

	merged, reverted := "false", s.columns(s.reverted)
	if merge {
		// Deleting a row would lose what a later update put into a column that was added since.
		merged = fmt.Sprintf("CASE action WHEN 'd' THEN same AND %t ELSE %s END", len(s.columns(s.added)) == 0, anyOf(each(reverted, field("revert"))...))
	}
	overwritten := textArray(each(reverted, func(c column) string {
		return fmt.Sprintf("CASE WHEN %s AND NOT revert%d THEN %s END", s.changed(c), c.number, session.Literal(c.name))
	}))
	intact := allOf(append(each(reverted, func(c column) string { return anyOf(field("revert")(c), "NOT "+s.changed(c)) }), "same", s.own("writer"))...)
	sql += fmt.Sprintf(`WITH later AS (
    INSERT INTO %[1]s SELECT %[2]d, n, %[3]s,
        coalesce('a later transaction overwrote '::pg_catalog.text || nullif(pg_catalog.array_to_string(%[4]s, ', '), ''), 'a later transaction updated the row'),
        CASE WHEN writer NOT IN (SELECT xid FROM %[7]s WHERE top IS NULL OR top = '%[8]d') THEN writer END
    FROM %[6]s s WHERE NOT %[5]s RETURNING n, merged)
DELETE FROM %[6]s p USING later WHERE p.n = later.n AND NOT merged;
`, conflictsTable, s.id, merged, overwritten, intact, s.plan, xidsTable, s.transaction.XID)
	if merge && s.older { // a merged row remains the work of its later writer
		sql += "UPDATE " + s.plan + " s SET prior = writer WHERE NOT " + intact + ";\n"
	}

	if s.actions[insertRow] {
		known := s.columns(s.known)
		sql += fmt.Sprintf("INSERT INTO %s (%s) SELECT %s FROM %s WHERE action = 'i';\n", s.plan,
			commas(append(each(known, field("after")), "n", "action", "prior")...), commas(append(each(known, field("old")), "n", "action", "prior")...), s.staged)
	}
	return sql + "ANALYZE " + s.plan + " (n, action, rel, tid);\n"
}

// checkMoves fails if the plan may have only one half of a row's move to another partition. A move changes the key, so it
// is an insert and a delete that nothing connects; undoing one of them would lose or duplicate the row.
func (s *step) checkMoves() string {
	if !s.now.partitioned() || s.inserts == 0 || s.deletes == 0 {
		return ""
	}
	return fmt.Sprintf(`IF (SELECT i > 0 AND d < %d OR d > 0 AND i < %d FROM (SELECT pg_catalog.count(*) FILTER (WHERE action = 'i') AS i,
    pg_catalog.count(*) FILTER (WHERE action = 'd') AS d FROM %s) x) THEN %s END IF;
`, s.deletes, s.inserts, s.plan, raise("rows may have moved between partitions of table "+s.now.name+", and undoing only some inserts and deletes could lose or duplicate them",
		`Undo all of them, leave the table out with --table, or recover it with "everpage rescue".`))
}

// digest hashes the texts of a row.
func digest(columns []column, text func(column) string) string {
	return "pg_catalog.hash_array_extended(" + textArray(each(columns, text)) + ", 0)"
}

// byTID makes statements fetch the planned rows by their TIDs. The planner takes those for random reads, and would scan the
// whole table. In a partitioned table each TID would be tried in every partition, and triggers need their own joins.
func (t *table) byTID(statements string) string {
	if t.partitioned() || len(t.triggers) > 0 {
		return statements
	}
	return "SET LOCAL enable_tidscan = on; SET LOCAL enable_nestloop = on; SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off;\n" +
		statements + "SET LOCAL enable_hashjoin = on; SET LOCAL enable_mergejoin = on;\n"
}

// write carries the plan out, and verifies that the rows hold the planned values.
func (s *step) write() string {
	const planned = "t.tableoid = p.rel AND t.ctid = p.tid"
	value := func(c column) string { return c.typed(field("p.after")(c)) }
	whole, stored := s.columns(func(c column) bool { return s.carried(c) && !c.generated }), s.columns(s.stored)
	record := func(statement, returning, selected string, columns []column) string {
		return fmt.Sprintf("WITH w AS (%s\n    RETURNING t.tableoid, t.ctid, %s%s)\nINSERT INTO %s SELECT *%s FROM w;\n",
			statement, digest(columns, printed), returning, s.written, selected)
	}
	insert := func(action byte, columns []column) string {
		names := ""
		if len(columns) > 0 {
			names = "(" + commas(each(columns, column.quoted)...) + ") "
		}
		rows := fmt.Sprintf("%s p WHERE action = '%c'", s.plan, action)
		statement := fmt.Sprintf("INSERT INTO %s AS t %sOVERRIDING SYSTEM VALUE SELECT %s FROM %s", s.now.name, names, commas(each(columns, value)...), rows)
		if !s.older {
			return record(statement, "", "", columns)
		}
		// INSERT cannot return a column of the plan, so each transaction that is undone gets a statement, and all others one.
		group := "CASE WHEN " + ours("prior") + " THEN prior END"
		return fmt.Sprintf("FOR everpage_xid IN SELECT DISTINCT %s FROM %s LOOP\n%sEND LOOP;\n", group, rows,
			record(statement+" AND "+group+" IS NOT DISTINCT FROM everpage_xid", "", ", everpage_xid", columns))
	}
	wrong := raise(fmt.Sprintf("table %s did not store the rows exactly as they were", s.now.name),
		"A trigger or rule that is enabled ALWAYS or REPLICA may have changed them. Disable it, and try again.")

	replace := s.markReplaced()
	sql := "CREATE TEMPORARY TABLE " + s.written + " (rel pg_catalog.oid, tid pg_catalog.tid, digest bigint, prior pg_catalog.xid) ON COMMIT DROP;\n" + replace
	if s.actions[deleteRow] || replace != "" {
		sql += s.now.byTID(fmt.Sprintf(`DELETE FROM %[1]s t USING %[2]s p WHERE p.action IN ('d', 'r') AND %[3]s;
GET DIAGNOSTICS everpage_count = ROW_COUNT;
IF everpage_count <> (SELECT pg_catalog.count(*) FROM %[2]s WHERE action IN ('d', 'r')) THEN %[4]s END IF;
`, s.now.from, s.plan, planned, wrong))
	}
	set := each(s.columns(func(c column) bool { return s.reverted(c) && !c.always }), func(c column) string {
		return fmt.Sprintf("%s = CASE WHEN p.revert%d THEN %s ELSE t.%[1]s::%[4]s END", c.quoted(), c.number, value(c), c.base)
	})
	if len(set) > 0 {
		sql += s.now.byTID(record(fmt.Sprintf("UPDATE %s t SET %s FROM %s p WHERE p.action = 'u' AND %s", s.now.from, commas(set...), s.plan, planned),
			", p.prior", "", whole))
	} else { // the columns have been dropped, or their rows are replaced
		sql += s.restore(s.plan, "action = 'u'") + "DELETE FROM " + s.plan + " WHERE action = 'u';\n"
	}
	if replace != "" {
		sql += insert('r', whole)
	}
	expected := digest(whole, field("after"))
	if s.actions[insertRow] {
		sql += insert(insertRow, stored)
		expected = fmt.Sprintf("CASE action WHEN 'i' THEN %s ELSE %s END", digest(stored, field("after")), expected)
	}

	written := s.written + " w"
	if len(s.now.triggers) > 0 { // an AFTER trigger may have replaced the row that RETURNING showed
		written += " JOIN " + s.now.from + " t ON t.tableoid = w.rel AND t.ctid = w.tid"
	}
	return sql + fmt.Sprintf(`ANALYZE %s (rel, tid);
IF EXISTS (SELECT pg_catalog.count(*), pg_catalog.sum(w.digest) FROM %s
    EXCEPT SELECT pg_catalog.count(*), pg_catalog.sum(%s) FROM %s WHERE action <> 'd') THEN %s END IF;
`, s.written, written, expected, s.plan, wrong) + s.restore(s.written, "prior IS NOT NULL")
}

// markReplaced selects the updates that UPDATE cannot do: of an identity column that is GENERATED ALWAYS, and to a unique
// value that another row has yet to give up.
func (s *step) markReplaced() (sql string) {
	mark := "UPDATE " + s.plan + " SET action = 'r' WHERE action = 'u' AND %s;\n"
	for _, c := range s.columns(func(c column) bool { return c.always && s.reverted(c) }) {
		sql += fmt.Sprintf(mark, field("revert")(c))
	}
	for _, k := range s.now.constraints {
		if s.maySwap(k) && !k.deferrable {
			sql += fmt.Sprintf(mark, fmt.Sprintf("n IN (SELECT a.n FROM %s a JOIN %s t ON %s AND NOT (t.rel = a.rel AND t.tid = a.tid))",
				s.after(k.child), k.child.current(), k.compare("t", "a", k.operators)))
		}
	}
	return sql
}

// raiseSequences moves the table's sequences past its values after TRUNCATE, which may have restarted them. ALTER
// SEQUENCE makes nextval wait, and makes setval part of the transaction.
func (s *step) raiseSequences() (sql string) {
	if !s.truncated {
		return ""
	}
	for _, q := range s.now.sequences {
		last := "least(pg_catalog.max(t.%[1]s), %[4]s)::bigint"
		behind := "last_value < everpage_count"
		if strings.HasPrefix(q.increment, "-") {
			last, behind = "greatest(pg_catalog.min(t.%[1]s), %[3]s)::bigint", "last_value > everpage_count"
		}
		behind = "FROM " + q.name + " WHERE " + behind + " OR last_value = everpage_count AND NOT is_called"
		sql += fmt.Sprintf("everpage_count := (SELECT "+last+" FROM %[2]s t HAVING pg_catalog.count(t.%[1]s) > 0);\n", q.column, s.now.from, q.minimum, q.maximum)
		sql += fmt.Sprintf(`IF EXISTS (SELECT %[1]s) THEN
    ALTER SEQUENCE %[2]s INCREMENT BY %[3]s;
    PERFORM pg_catalog.setval(%[4]s::pg_catalog.regclass, everpage_count) %[1]s;
END IF;
`, behind, q.name, q.increment, session.Literal(q.name))
	}
	return sql
}

// identity returns the columns by which a report names a row, and their values in staged row s.
func (s *step) identity() ([]column, []string) {
	columns := s.columns(func(c column) bool {
		return s.key == nil && s.stored(c) || s.key != nil && slices.Contains(s.key.child.columns, c.number)
	})
	return columns, each(columns, func(c column) string {
		return fmt.Sprintf("CASE s.action WHEN 'i' THEN s.old%[1]d ELSE s.new%[1]d END", c.number)
	})
}

func raise(message, hint string) string {
	return "RAISE USING MESSAGE = " + session.Literal(message) + ", HINT = " + session.Literal(hint) + ";"
}
