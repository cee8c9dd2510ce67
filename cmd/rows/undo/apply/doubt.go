package apply

import (
	"fmt"
	"maps"
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/undoguard"
)

// This file refuses what only the history could decide, where that ends at Outline.Now: in a script, and on a server whose
// later commits it does not receive. See docs/reference/undo.md.
//
// The xmin of a row shows that it is newer than that end. It does not show whether the row
// was updated, was replaced by another with its key, or was written by an earlier run of this undo. With TrustKeys, the
// user vouches that a key always means the same row. The left joins with hiddenFromPlanner are inner joins, written so
// for the query planner (joins.go).

// rejectUnseen makes conflicts of the rows that would be merged or filled, but were written after the history's end.
func (s *step) rejectUnseen() string {
	if s.program.plan.Options.TrustKeys && s.hasKey() {
		return ""
	}
	why := reason{codeUnseen, "the row was written after the history's end, and may be another row with the same key"}
	if !s.hasKey() {
		why = s.goneReason()
	}
	return s.reject(why, "SELECT n, writer FROM "+s.planned+" WHERE unseen")
}

// refuseUnaccountedWrites follows findConflicts. It fails if the undo may have run already, or a parent may be another row.
func (p *Program) refuseUnaccountedWrites() string {
	sql := p.steps.forWritten((*step).refuseWrittenCounters) + p.refuseReturned() + p.refuseFillingAgain()
	if p.plan.Options.TrustKeys {
		return sql
	}
	return sql + failIf(p.hasNewerParents(),
		"a referenced row has been written since the end of the history that the undo has read, and may be another row with the same key",
		undoguard.ExtendHistory+" If keys are never reused, add --trust-keys instead.")
}

// rewrittenQuery tests whether a table or partition has another file than at the history's end, and a newer catalog row for
// some columns. Its arguments are the files of that time, the columns that do not count, and a test of a.xmin.
const rewrittenQuery = `EXISTS (
    SELECT FROM (VALUES %s) known (rel, filenode)
    JOIN pg_class c ON c.oid = rel AND c.relfilenode <> filenode
    JOIN pg_attribute a ON attrelid = rel AND attnum > 0 AND NOT attisdropped
    WHERE attname <> ALL (ARRAY[%s]::name[]) AND %s)`

// refuseRewritten fails if a migration after the history's end may have converted values or reassigned keys. The plan
// has checked only the earlier ones. It needs the fixed settings.
func (s *step) refuseRewritten() string {
	var files []string
	for _, oid := range slices.Sorted(maps.Keys(s.Conversion.Filenodes)) {
		files = append(files, fmt.Sprintf("('%d'::oid, '%d'::oid)", oid, s.Conversion.Filenodes[oid]))
	}
	if files == nil {
		return ""
	}
	// A conversion is harmless in a column that gets no old value back, and in a key for which the user vouches.
	exempt := s.columns(func(c column) bool {
		trusted := s.program.plan.Options.TrustKeys && s.hasKey() && s.inRowKey(c)
		return trusted || c.generated || (!c.updated && !s.Has(plan.Insert))
	})
	names := each(exempt, func(c column) string { return session.Literal(c.name) })
	return failIf(fmt.Sprintf(rewrittenQuery, commas(files...), commas(names...), s.program.historyEnd.isNewer("a.xmin")),
		"table "+s.dest.name+" has been altered and rewritten since the end of the history that the undo has read",
		undoguard.ExtendHistory)
}

// refuseWrittenCounters fails for a write of a counter's row, which cannot be told from an earlier run of the program.
func (s *step) refuseWrittenCounters() string {
	// A counter is a column named by --add-back. It gets a difference added, which must not happen twice.
	counters := s.columns(func(c column) bool { return c.isCounter && c.updated })
	if len(counters) == 0 {
		return ""
	}
	return failIf(fmt.Sprintf("EXISTS (SELECT FROM %s WHERE unseen AND %s)", s.planned, anyOf(each(counters, field("revert"))...)),
		"a counter of table "+s.dest.name+" has been written since the undo was prepared, and may have its difference back already", undoguard.ExtendHistory)
}

// refuseReturned fails if rows are to be inserted although some have returned after the history's end. An earlier run
// may have inserted all of them, and those that are missing may have been deleted on purpose. Without a key, any newer
// row may be one that returned and was updated.
//
// The rows that --related adds to those of --where show nothing of the kind. An undo with another condition may have
// restored them, as a product that two customers have ordered.
//
// For each step, pending tests whether it has rows to insert, and returned whether a newer row t equals a deleted row s.
func (p *Program) refuseReturned() string {
	var pending, returned []string
	var keyless string
	newer := p.historyEnd.isNewer("t.xmin")
	for _, s := range p.steps {
		if !s.isWritten() || !s.Has(plan.Insert) {
			continue
		}
		columns := s.columns(column.storedThroughout)
		same := textArray(each(columns, currentText)) + "::pg_catalog.text = " + textArray(each(columns, field("s.old"))) + "::pg_catalog.text"
		if s.hasKey() {
			same = allOf(s.sameKey(field("s.old")), hiddenFromPlanner(same))
		}
		inserts := "EXISTS (SELECT FROM " + s.planned + " WHERE action = 'i')"
		pending = append(pending, inserts)
		mayBeShared := p.where != "" && s.SelectedRows == 0 && s.hasKey()
		if !mayBeShared {
			returned = append(returned, fmt.Sprintf("(SELECT pg_catalog.bool_or%s FROM %s s LEFT JOIN %s t ON %s WHERE s.action = 'i' AND s.selected AND %s)",
				newer, s.staged, s.dest.fromItem, same, hiddenFromPlanner("t.ctid IS NOT NULL")))
		}
		if !s.hasKey() && !p.plan.Options.TrustKeys {
			keyless += failIf(fmt.Sprintf("%s AND (EXISTS (SELECT FROM %s t WHERE %s) OR %s)", inserts, s.dest.fromItem, newer, rewriteHidesNewerRows(side{rootOID: s.dest.oid})),
				"table "+s.dest.name+" has no key and was written after the history's end, so the undo may have run already",
				undoguard.ExtendHistory+" If it has not run, add --trust-keys instead.")
		}
	}
	return failIf(allOf(anyOf(pending...), anyOf(returned...)),
		"deleted rows have returned after the history's end, so the undo may have run already", undoguard.ExtendHistory) + keyless
}

// noteOtherConditions notes what an undo with --where cannot know where the history ends early: refuseFillingAgain lets it
// follow an undo with another condition, whose origin does not tell which rows that has restored.
func (p *Program) noteOtherConditions() {
	inserts := func(s *step) bool { return s.isWritten() && s.Has(plan.Insert) }
	if p.where != "" && slices.ContainsFunc(p.steps, inserts) {
		p.note("not checked: if an undo with another --where restored some of these rows after the history's end " +
			"and they were deleted again, they return once more")
	}
}

// hasNewerParents tests whether a planned reference, or a restored foreign key, leads from a child c to a parent p that is
// newer than the plan. It also holds if more rows lack a parent under a NOT VALID foreign key than in the rehearsal,
// since one of them may have lost its parent in the meantime.
func (p *Program) hasNewerParents() string {
	tests := []string{fmt.Sprint(p.steps.countOrphans(), " > ", p.rehearsedOrphans)}
	add := func(k *constraint, children string, parent side) {
		tests = append(tests, rewriteHidesNewerRows(parent), fmt.Sprintf("(SELECT pg_catalog.bool_or%s FROM %s c LEFT JOIN %s p ON %s WHERE %s)",
			p.historyEnd.isNewer("p.writer"), children, parent.currentKeys(), k.keysMatch("p", "c"), hiddenFromPlanner("p.tid IS NOT NULL")))
	}
	for _, s := range p.steps {
		for _, k := range s.foreignKeys {
			if !s.isWritten() || !k.parentToCheck().exists() || !s.addsKeys(k.child) {
				continue
			}
			// These are the keys that planned rows get back. Those that a planned parent gets back too are left out.
			children := s.regainedKeys(k.child)
			if parent := p.steps.stepChanging(k.parent); parent != nil { // match compares the planned ones
				children = unmatched(children, parent.regainedKeys(k.parent), k.keysMatch("p", "c"))
			}
			add(k, fmt.Sprintf("(SELECT DISTINCT %s FROM %s c)", k.child.keyNames("c"), children), k.parentToCheck())
		}
	}
	for _, label := range slices.Sorted(maps.Keys(p.restoredForeignKeys)) {
		for _, l := range p.restoredForeignKeys[label] {
			if l.parent.exists() {
				add(l.constraint, l.child.currentKeys(), l.parent)
			}
		}
	}
	return anyOf(tests...)
}
