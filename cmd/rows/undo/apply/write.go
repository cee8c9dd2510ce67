package apply

import (
	"fmt"
	"slices"

	"everpage/cmd/rows/schema/replication"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/plan"
)

// This file writes the rows that are still planned after the search for conflicts. Each statement records the place and
// a digest of what the table has stored, and verifyValues compares that with the planned values.

// writeRows writes the planned rows, and verifies their values and the constraints.
func (all steps) writeRows() string {
	return all.createReaders() +
		withExpressionSettings(all.forWritten((*step).markReinserts)) +
		sqlscript.UseFixedSettings + all.refuseRowTriggers() + sqlscript.UseDatabasePath +
		withApplicationSettings(all.inKeyOrder().forWritten(func(s *step) string { return s.program.withoutRepublishing(s, s.write()) })) +
		all.forWritten((*step).verifyValues) +
		withExpressionSettings(all.forWritten((*step).verifyConstraints))
}

// rewrittenColumns are those whose values are verified in an updated or replaced row.
func (s *step) rewrittenColumns() []column {
	return slices.DeleteFunc(s.columns(s.plannedColumns()), func(c column) bool { return c.generated })
}

// write carries the plan out, under any settings. It deletes first and inserts last, so that unique keys are free when
// they are needed. A replaced row takes part in both.
func (s *step) write() string {
	replaces := s.mayUpdateByReinserting()
	sql := "CREATE TEMPORARY TABLE " + s.written + " (rel pg_catalog.oid, tid pg_catalog.tid, digest bigint) ON COMMIT DROP;\n"
	if s.Has(plan.Delete) || replaces {
		sql += s.deleteRows()
	}
	sql += s.updateRows()
	if replaces {
		sql += s.insertRows(toReinsert, s.rewrittenColumns())
	}
	if s.Has(plan.Insert) {
		sql += s.insertRows(toInsert, s.columns(column.hasValueToInsert))
	}
	return sql
}

// Tests of a planned row p that hold under any search path.
const (
	toDeleteOrReinsert = "p.action" + equalsOperator + "ANY ('{d,r}')"
	toUpdate           = "p.action" + equalsOperator + "ANY ('{u}')"
	toReinsert         = "p.action" + equalsOperator + "ANY ('{r}')"
	toInsert           = "p.action" + equalsOperator + "ANY ('{i}')"
	atPlannedPlace     = "t.tableoid" + equalsOperator + "p.rel AND t.ctid" + equalsOperator + "p.tid"
)

// deleteRows deletes the rows that are to be deleted or replaced, and fails unless it has deleted all of them.
func (s *step) deleteRows() string {
	statements := fmt.Sprintf(`DELETE FROM %[1]s t USING %[2]s p WHERE %[3]s AND %[4]s;
GET DIAGNOSTICS everpage_count = ROW_COUNT;
IF everpage_count OPERATOR(pg_catalog.<>) (SELECT pg_catalog.count(*) FROM %[2]s p WHERE %[3]s) THEN %[5]s END IF;
`, s.dest.fromItem, s.planned, toDeleteOrReinsert, atPlannedPlace, s.raiseInexact())
	return s.ifAny(toDeleteOrReinsert, s.dest.byTID(statements))
}

// updateRows sets the columns that each planned row p reverts, and keeps the others. UPDATE cannot assign to an identity
// column that is GENERATED ALWAYS; such a row is replaced instead.
func (s *step) updateRows() string {
	set := each(s.columns(func(c column) bool { return c.revertible() && !c.identityAlways }), func(c column) string {
		return fmt.Sprintf("%s = CASE WHEN p.revert%s THEN %s ELSE t.%[1]s END", c.quoted(), c.slot, valueAfter(c))
	})
	if len(set) == 0 {
		return ""
	}
	update := fmt.Sprintf("UPDATE %s t SET %s FROM %s p WHERE %s AND %s", s.dest.fromItem, commas(set...), s.planned, toUpdate, atPlannedPlace)
	recorded := s.recording(update, s.rewrittenColumns())
	return s.ifAny(toUpdate, s.allowExtension(s.dest.byTID(recorded)))
}

// insertRows inserts some columns of the planned rows that meet a condition. The other columns get their defaults.
func (s *step) insertRows(condition string, columns []column) string {
	names := ""
	if len(columns) > 0 {
		names = "(" + commas(each(columns, column.quoted)...) + ") "
	}
	insert := fmt.Sprintf("INSERT INTO %s AS t %sOVERRIDING SYSTEM VALUE SELECT %s FROM %s p WHERE %s",
		s.dest.name, names, commas(each(columns, valueAfter)...), s.planned, condition)
	return s.ifAny(condition, s.recording(insert, columns))
}

// valueAfter is the value that planned row p gives a column.
func valueAfter(c column) string { return c.castUnderAnySettings(field("p.after")(c)) }

// ifAny skips statements unless a planned row meets a condition. Even without rows, a statement fires triggers and needs
// a replica identity.
func (s *step) ifAny(condition, statements string) string {
	return fmt.Sprintf("IF EXISTS (SELECT FROM %s p WHERE %s) THEN\n%sEND IF;\n", s.planned, condition, statements)
}

// recording enters the rows t that a statement writes into the table written, with a digest of some columns.
func (s *step) recording(statement string, columns []column) string {
	return fmt.Sprintf("WITH w AS (%s\n    RETURNING t.tableoid, t.ctid, %s)\nINSERT INTO %s SELECT * FROM w;\n",
		statement, digest(columns, currentTextUnderAnySettings), s.written)
}

// allowExtension raises the attempt's short lock_timeout for an update of many locked rows, so that it can wait for the
// sessions that extend the table's files. Unless it fires triggers or computes keys, it meets no lock that lasts for a
// transaction, so the wait cannot cause a deadlock.
func (s *step) allowExtension(update string) string {
	if s.Rows < manyRows || len(s.dest.replicaTriggers) > 0 || s.anyColumn(func(c column) bool { return c.generated }) {
		return update
	}
	return "everpage_name := pg_catalog.current_setting('lock_timeout');\nSET LOCAL lock_timeout = '1s';\n" + update +
		"PERFORM pg_catalog.set_config('lock_timeout', everpage_name, true);\n"
}

func (s *step) raiseInexact() string {
	return raise(fmt.Sprintf("table %s did not store the rows exactly as they were", s.dest.name),
		"A trigger or rule that is enabled ALWAYS or REPLICA may have changed them. Disable it, and try again.")
}

// verifyValues fails unless the written rows hold the planned values. It compares the number of rows and the sum of
// their digests, which needs no join between the two.
func (s *step) verifyValues() string {
	expected := digest(s.rewrittenColumns(), field("after"))
	if s.Has(plan.Insert) {
		expected = fmt.Sprintf("CASE action WHEN 'i' THEN %s ELSE %s END", digest(s.columns(column.hasValueToInsert), field("after")), expected)
	}
	written, index := s.written+" w", ""
	if len(s.dest.replicaTriggers) > 0 { // an AFTER trigger may have replaced the row that RETURNING showed
		written += " JOIN " + s.dest.fromItem + " t ON t.tableoid = w.rel AND t.ctid = w.tid"
		index = s.createIndexes(s.written, "tid")
	}
	return index + fmt.Sprintf(`ANALYZE %s (rel, tid);
IF EXISTS (SELECT pg_catalog.count(*), pg_catalog.sum(w.digest) FROM %s
    EXCEPT SELECT pg_catalog.count(*), pg_catalog.sum(%s) FROM %s WHERE `+writesVersion+`) THEN %s END IF;
`, s.written, written, expected, s.planned, s.raiseInexact())
}

// digest hashes the texts of a row.
func digest(columns []column, text func(column) string) string {
	return "pg_catalog.hash_array_extended(" + textArray(each(columns, text)) + ", 0)"
}

// byTID makes statements fetch the planned rows by their TIDs. The planner takes those for random reads, and would scan the
// whole table. In a partitioned table each TID would be tried in every partition, and triggers need their own joins.
func (t *table) byTID(statements string) string {
	if t.partitioned() || len(t.replicaTriggers) > 0 {
		return statements
	}
	return "SET LOCAL enable_tidscan = on; SET LOCAL enable_nestloop = on; SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off;\n" +
		statements + "SET LOCAL enable_hashjoin = on; SET LOCAL enable_mergejoin = on;\n"
}

func (s *step) mayUpdateByReinserting() bool { return s.markReinserts() != "" }

// markReinserts gives the action 'r' to the updates that UPDATE cannot do: of an identity column that is GENERATED
// ALWAYS, and to a unique value that another row has yet to give up, as when two rows exchange their keys. It returns ""
// if the step can have none.
func (s *step) markReinserts() (sql string) {
	mark := "UPDATE " + s.planned + " SET action = 'r' WHERE action = 'u' AND %s;\n"
	for _, c := range s.columns(func(c column) bool { return c.identityAlways && c.revertible() }) {
		sql += fmt.Sprintf(mark, field("revert")(c))
	}
	for _, k := range s.dest.constraints {
		if s.maySwapUniqueValues(k) && !k.deferrable {
			taken := fmt.Sprintf("n IN (SELECT a.n FROM %s WHERE %s)", k.collisions(s.keysAfterUndo(k.child), k.child.currentKeys()), otherRow)
			sql += s.tunedForCollisions(k, fmt.Sprintf(mark, taken))
		}
	}
	return sql
}

// restoredValues is a query for the values that the step has written, past which sequences are advanced.
func (s *step) restoredValues() string {
	list := each(s.columns(func(c column) bool { return c.updated || s.Has(plan.Insert) }), func(c column) string {
		return c.castFromText(field("after")(c)) + " AS " + c.quoted()
	})
	return fmt.Sprintf("SELECT %s FROM %s WHERE action <> 'd'", commas(list...), s.planned)
}

// withoutRepublishing encloses the statements that write a step's rows. Subscribers have kept the rows of a dropped
// table, so those are not published again.
func (p *Program) withoutRepublishing(s *step, write string) string {
	// names is nil unless the transactions dropped the table, and a publication had it.
	names := p.plan.Publications(s.Batch)
	if names == nil {
		return write
	}
	if len(s.dest.replicaTriggers) > 0 {
		return raise("subscribers have the rows of table "+s.dest.name+" already, and would miss the work of its "+s.dest.replicaTriggers[0],
			"Disable it for the undo.") + "\n"
	}
	return replication.Mute(s.dest.name, names) + write + replication.Unmute
}
