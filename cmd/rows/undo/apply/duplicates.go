package apply

import (
	"everpage/cmd/rows/change/equalrows"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/plan"
)

// This file finds the rows that return to a table without a key although it contains equal ones. They are written all
// the same, since such a table may hold equal rows on purpose, but the report warns. The search precedes the locks.

// duplicates describes those rows of one step, before selection and conflicts remove any.
type duplicates struct {
	count      int64
	candidates sqlscript.Ranges // the numbers of staged rows; they include all that are counted
}

// findDuplicates sets p.duplicates. In a successor table, equal rows count as back already, and are not inserted.
func (p *Program) findDuplicates(db database) error {
	p.duplicates = map[*step]duplicates{}
	for _, s := range p.steps {
		if s.hasKey() || !s.isWritten() || !s.Has(plan.Insert) || s.createsTable() || s.isSuccessorTable() {
			continue
		}
		if err := db.exec("SAVEPOINT everpage_duplicates;\n" + sqlscript.UseFixedSettings + equalrows.Settings); err != nil {
			return err
		}
		contents, failure := equalrows.Read(db.ctx, db.conn, s.Table, sqlscript.UseDatabasePath)
		// This releases the lock of the search, and resets its settings.
		if err := db.exec("ROLLBACK TO everpage_duplicates; RELEASE everpage_duplicates"); err != nil {
			return err
		}
		const queryCanceled = "57014"
		if sqlscript.State(failure) == queryCanceled {
			return failure
		}
		if failure != nil {
			p.note("%s", equalrows.FailureNote(s.tableName(), failure))
			continue
		}
		if contents.Partial {
			p.note("%s", equalrows.PartialNote(s.tableName()))
		}
		found, err := s.duplicatesIn(contents)
		if err != nil {
			return err
		}
		p.duplicates[s] = found
	}
	return nil
}

func (s *step) duplicatesIn(contents *equalrows.Contents) (found duplicates, _ error) {
	if contents.Empty() {
		return found, nil
	}
	in := s.Reader()
	for n := int64(1); n <= s.Rows; n++ {
		row, err := in.Next()
		if err != nil {
			return found, err
		}
		if row.Action != plan.Insert {
			contents.Remove(row.New)
		} else if contents.Return(row.Old) {
			found.candidates.Add(n)
		}
	}
	found.count = contents.Count()
	return found, nil
}
