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
// later commits it does not receive. See docs/undo-rules.md.
//
// The xmin of a row shows that it is newer than that end, which atNow.precedes tests. It does not show whether the row
// was updated, was replaced by another with its key, or was written by an earlier run of this undo. With TrustKeys, the
// user vouches that a key always means the same row. hidesNewer stands in for the xmins of a table that the program
// itself has rewritten. The left joins with opaque conditions are inner joins, written so for the query planner
// (joins.go).

// rejectUnseen makes conflicts of the rows that would be merged or filled, but were written after the history's end.
func (s *step) rejectUnseen() string {
	if s.program.plan.Options.TrustKeys && s.key != nil {
		return ""
	}
	why := reason{codeUnseen, "the row was written after the history's end, and may be another row with the same key"}
	if s.key == nil {
		why = s.goneReason()
	}
	return s.reject(why, "SELECT n, writer FROM "+s.planned+" WHERE unseen")
}

// refuseDoubts follows findConflicts. It fails if the undo may have run already, or a parent may be another row.
func (p *Program) refuseDoubts() string {
	sql := p.steps.join(roleTarget, (*step).refuseWrittenCounters) + p.refuseReturned()
	if p.plan.Options.TrustKeys {
		return sql
	}
	return sql + failIf(p.newerParents(),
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
		trusted := s.program.plan.Options.TrustKeys && s.key != nil && s.key.child.covers(c)
		return trusted || c.generated || (!c.touched && !s.Has(plan.Insert))
	})
	names := each(exempt, func(c column) string { return session.Literal(c.name) })
	return failIf(fmt.Sprintf(rewrittenQuery, commas(files...), commas(names...), s.program.atNow.precedes("a.xmin")),
		"table "+s.now.name+" has been altered and rewritten since the end of the history that the undo has read",
		undoguard.ExtendHistory)
}

// refuseWrittenCounters fails for a write of a counter's row, which cannot be told from an earlier run of the program.
func (s *step) refuseWrittenCounters() string {
	// A counter is a column named by --add-back. It gets a difference added, which must not happen twice.
	counters := s.columns(func(c column) bool { return c.addBack && c.touched })
	if len(counters) == 0 {
		return ""
	}
	return failIf(fmt.Sprintf("EXISTS (SELECT FROM %s WHERE unseen AND %s)", s.planned, anyOf(each(counters, field("revert"))...)),
		"a counter of table "+s.now.name+" has been written since the undo was prepared, and may have its difference back already", undoguard.ExtendHistory)
}

// refuseReturned fails if rows are to be inserted although some have returned after the history's end. An earlier run
// may have inserted all of them, and those that are missing may have been deleted on purpose. Without a key, any newer
// row may be one that returned and was updated.
//
// For each step, pending tests whether it has rows to insert, and returned whether a newer row t equals a deleted row s.
func (p *Program) refuseReturned() string {
	var pending, returned []string
	var keyless string
	newer := p.atNow.precedes("t.xmin")
	for _, s := range p.steps {
		if s.role != roleTarget || !s.Has(plan.Insert) {
			continue
		}
		// The stable columns have old values, and are neither filled nor generated.
		columns := s.columns(column.stable)
		same := textArray(each(columns, printed)) + "::pg_catalog.text = " + textArray(each(columns, field("s.old"))) + "::pg_catalog.text"
		if s.key != nil {
			same = allOf(s.sameKey(field("s.old")), opaque(same))
		}
		inserts := "EXISTS (SELECT FROM " + s.planned + " WHERE action = 'i')"
		pending = append(pending, inserts)
		returned = append(returned, fmt.Sprintf("(SELECT pg_catalog.bool_or%s FROM %s s LEFT JOIN %s t ON %s WHERE s.action = 'i' AND s.selected AND %s)",
			newer, s.staged, s.now.from, same, opaque("t.ctid IS NOT NULL")))
		if s.key == nil && !p.plan.Options.TrustKeys {
			keyless += failIf(fmt.Sprintf("%s AND (EXISTS (SELECT FROM %s t WHERE %s) OR %s)", inserts, s.now.from, newer, hidesNewer(side{root: s.now.oid})),
				"table "+s.now.name+" has no key and was written after the history's end, so the undo may have run already",
				undoguard.ExtendHistory+" If it has not run, add --trust-keys instead.")
		}
	}
	return failIf(allOf(anyOf(pending...), anyOf(returned...)),
		"deleted rows have returned after the history's end, so the undo may have run already", undoguard.ExtendHistory) + keyless
}

// newerParents tests whether a planned reference, or a restored foreign key, leads from a child c to a parent p that is
// newer than the plan. It also holds if more rows lack a parent under a NOT VALID foreign key than in the rehearsal,
// since one of them may have lost its parent in the meantime.
func (p *Program) newerParents() string {
	tests := []string{fmt.Sprint(p.steps.countOrphans(), " > ", p.knownOrphans)}
	add := func(k *constraint, children string, parent side) {
		tests = append(tests, hidesNewer(parent), fmt.Sprintf("(SELECT pg_catalog.bool_or%s FROM %s c LEFT JOIN %s p ON %s WHERE %s)",
			p.atNow.precedes("p.writer"), children, parent.current(), k.compare("p", "c", k.operators), opaque("p.tid IS NOT NULL")))
	}
	for _, s := range p.steps {
		for _, k := range s.foreignKeys {
			// A side without a root is absent, as when a present foreign key stands for this former one.
			if s.role != roleTarget || k.referenced().root == "" || !s.addsKeys(k.child) {
				continue
			}
			// These are the keys that planned rows get back. Those that a planned parent gets back too are left out.
			children := s.repointed(k.child)
			if parent := p.steps.affecting(k.parent); parent != nil { // match compares the planned ones
				children = unmatched(children, parent.repointed(k.parent), k.compare("p", "c", k.operators))
			}
			add(k, fmt.Sprintf("(SELECT DISTINCT %s FROM %s c)", k.child.keyNames("c"), children), k.referenced())
		}
	}
	for _, label := range slices.Sorted(maps.Keys(p.revived)) {
		for _, l := range p.revived[label] {
			if l.parent.root != "" {
				add(l.constraint, l.child.current(), l.parent)
			}
		}
	}
	return anyOf(tests...)
}
