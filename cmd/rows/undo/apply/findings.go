package apply

import (
	"context"
	"fmt"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/blocking"
	"everpage/cmd/rows/undo/report"
	"everpage/wal/pg"
)

// This file hands the conflicts of a run to package blocking, which tells what they mean for whole transactions. Under the
// locks, only the numbers of the rows are read. The history is asked after the run.

// judgedRows is consecutive staged rows with one verdict. Their numbers are in [from, to).
type judgedRows struct {
	from, to int64
	verdict  blocking.Verdict
}

// judgedRowsQuery lists the ranges of a step's rows that are written, and then those in conflict. A row is in both if it
// only gets a dropped column back, or if it is merged in part, which also keeps its transactions from being undone
// whole. The order lets its conflict override the other verdict. A written row has the empty code.
const judgedRowsQuery = `SELECT pg_catalog.lower(numbers), pg_catalog.upper(numbers), code, writer
FROM (
    SELECT code, writer, pg_catalog.unnest(pg_catalog.range_agg(pg_catalog.int8range(n, n + 1))) AS numbers
    FROM (
        SELECT n, '' AS code, '0' AS writer FROM %[1]s WHERE selected AND ` + isNotAlreadyBack + `
        UNION ALL
        SELECT n, ` + reasonCodeColumn + `, xid::pg_catalog.text FROM ` + conflictsTable + `
        WHERE step = %[2]d AND NOT (merged AND (%[3]s) IS NOT FALSE)
    ) judged
    GROUP BY code, writer
) ranges
ORDER BY code`

// readJudgedRows runs after findConflicts, and returns the verdict on each row.
func (p *Program) readJudgedRows(db database) (map[*step][]judgedRows, error) {
	judged := map[*step][]judgedRows{}
	for _, s := range p.steps {
		err := db.fetch(fmt.Sprintf(judgedRowsQuery, s.planned, s.id, s.keepsOnlyStamps()), func(rows [][][]byte) error {
			for _, row := range rows {
				verdict := blocking.Verdict{Conflict: conflictOf(reasonCode(row[2])), Writer: pg.TransactionID(parseUint(row[3]))}
				judged[s] = append(judged[s], judgedRows{int64(parseUint(row[0])), int64(parseUint(row[1])), verdict})
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return judged, nil
}

func conflictOf(code reasonCode) blocking.Conflict {
	switch code {
	case "":
		return blocking.NoConflict
	case codeUpdated:
		return blocking.Updated
	// codeReplaced is for a deleted row whose key went to an inserted one, which others have deleted since.
	case codeDuplicate, codeReplaced: // no earlier holder of that key can return either
		return blocking.Duplicate
	}
	return blocking.Other
}

// JudgeTransactions tells which transactions must stay if each is to be undone whole or not at all, and which are undone
// in part if the conflicts are skipped. It takes the report of the last run, and one of its variants with conflicts.
func (p *Program) JudgeTransactions(ctx context.Context, r *report.Report, variant *Variant) (blocking.Verdicts, error) {
	verdicts, err := p.chargeConflicts(ctx, r, variant)
	if variant.equalRows == variant.Conflicts { // the skipped rows are back, so nothing of their transactions remains
		verdicts.Split = nil
	}
	return verdicts, err
}

// chargeConflicts is JudgeTransactions for conflicts of any kind.
func (p *Program) chargeConflicts(ctx context.Context, r *report.Report, variant *Variant) (blocking.Verdicts, error) {
	outline := p.plan.Outline
	xids := outline.XIDs()
	if len(xids) == 1 {
		v := blocking.Verdicts{Staying: xids}
		if variant.Rows > 0 || len(r.Restored) > 0 {
			v.Split = xids
		}
		return v, nil
	}
	// SelectsAll says that neither --table nor --where leaves out rows of a table. AlreadyUndone has transactions that an
	// earlier undo claims to have reverted whole.
	f := &blocking.Findings{
		Rows:               map[rowchange.RowID]blocking.Verdict{},
		SelectsAll:         func(t *rowchange.Table) bool { return p.where == "" && p.plan.SelectsTable(t) },
		AlreadyUndone:      map[pg.TransactionID]bool{},
		HasRestoredObjects: map[pg.TransactionID]bool{},
		Merge:              variant.Merge,
		Counters:           variant.counters,
	}
	for _, t := range outline.Set.Transactions {
		_, f.AlreadyUndone[t.XID] = outline.Undos.UndoneBy(t.XID, t.End)
	}
	// If any object is restored, each transaction that may have run DDL counts as undone at least in part.
	for _, t := range outline.Objects.DDL {
		f.HasRestoredObjects[t.XID] = len(r.Restored) > 0
	}
	for _, s := range p.steps {
		ids, err := s.RowIDs()
		if err != nil {
			return blocking.Verdicts{}, err
		}
		for _, rows := range variant.judged[s] {
			for n := rows.from; n < rows.to; n++ {
				f.Rows[ids[n-1]] = rows.verdict
			}
		}
		s.describeKeys(f)
	}
	return blocking.Judge(xids, f, func(add func(rowchange.WrittenRow)) error { return p.plan.Writes(ctx, add) })
}

func blockingKey(root string, columns ...int) blocking.Key {
	return blocking.Key{Table: pg.Oid(parseUint([]byte(root))), Columns: columns}
}

// counterKeys returns the columns that are reverted by their difference.
func (all steps) counterKeys() (keys []blocking.Key) {
	for _, s := range all {
		for _, c := range s.columns(func(c column) bool { return c.isCounter }) {
			keys = append(keys, blockingKey(s.dest.oid, c.number))
		}
	}
	return keys
}

// describeKeys adds the step's unique indexes and the foreign keys of which it is the child. It omits partial indexes
// and the constraints of single partitions, since package blocking evaluates no conditions.
func (s *step) describeKeys(f *blocking.Findings) {
	for _, k := range s.dest.constraints {
		child := blockingKey(k.child.rootOID, k.child.columns...)
		switch {
		case !s.isTableOf(k.child), k.child.isPartition(), k.child.isPartial():
		case k.foreign:
			f.References = append(f.References, blocking.Reference{Child: child, Parent: blockingKey(k.parent.rootOID, k.parent.columns...)})
		case k.usesDefaultEquality:
			f.Unique = append(f.Unique, child)
		}
	}
}
