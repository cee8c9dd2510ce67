package migration

import (
	"context"
	"slices"
	"strconv"
	"unicode/utf8"

	"everpage/cmd/rows/change/rowchange"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file finds the rollbacks of tools that record only the current version.
//
// golang-migrate, Sequel and tern number their migrations, so a rollback lowers the version. Alembic's versions have no
// order: a downgrade writes the same WAL as an upgrade, unless it leaves no version at all.

// findLowering returns the selected transactions that wrote a table, if together they lowered or deleted its version. It
// returns none if any other transaction has written the table since the first of the set, because the tool has then
// moved on.
func (s Selection) findLowering(ctx context.Context, table pg.Oid) (writers []pg.TransactionID, _ error) {
	written, err := s.mayHaveWritten(ctx, table)
	if err != nil || !written {
		return nil, err
	}
	relations, err := s.relationsAt(ctx, s.Set.First().Start)
	if err != nil || relations[table] == nil {
		return nil, err
	}
	name := pgcatalog.RelName{Database: s.Net.Database, Schema: relations[table].Schema, Relation: relations[table].Name}
	if !utf8.ValidString(name.String()) { // a filter cannot name it, so the direction remains unknown
		return nil, nil
	}
	lowered, err := s.lowersVersion(ctx, name)
	if err != nil || !lowered {
		return nil, err
	}
	history, err := s.Source.Transactions(ctx, s.Set.Branch, s.Set.First().Start, s.Until, name)
	if err != nil || len(history.Unreadable) > 0 {
		return nil, err
	}
	for _, t := range history.Transactions {
		if !s.Set.Contains(t.XID) {
			return nil, nil
		}
		writers = append(writers, t.XID)
	}
	return writers, nil
}

// mayHaveWritten tells without a clone whether the transactions may have changed the rows of a table.
func (s Selection) mayHaveWritten(ctx context.Context, table pg.Oid) (bool, error) {
	files, err := s.filesOf(ctx, []pg.Oid{table})
	if err != nil {
		return false, err
	}
	written := len(files) > 1 // TRUNCATE gives it another file
	end := pageapi.Position{Branch: s.Set.Branch, LSN: s.Set.Last().End}
	// The nodes' lists of files are incomplete for a Partial commit, and in a gap.
	gaps, err := s.Source.Pages.Writes(ctx, end, s.Set.First().Start, func(c pageapi.CommitWrites) error {
		if s.Set.Contains(c.XID) && (c.Partial || classify(c, files).kinds != 0) {
			written = true
		}
		return nil
	})
	return written || len(gaps) > 0, err
}

// lowersVersion reports whether the transactions only deleted rows of a table, or replaced a number with a lower one.
func (s Selection) lowersVersion(ctx context.Context, name pgcatalog.RelName) (bool, error) {
	var removed, added []string
	report, err := s.Source.NetChanges(ctx, s.Set, rowchange.Filter{Tables: []pgcatalog.RelName{name}}, func(c rowchange.Change) error {
		if c.Kind != rowchange.Insert {
			removed = append(removed, numberIn(c.Table, c.Old))
		}
		if c.Kind != rowchange.Delete {
			added = append(added, numberIn(c.Table, c.New))
		}
		return nil
	})
	if err != nil || len(report.Unreadable) > 0 {
		return false, err
	}
	if len(removed) != 1 || len(added) != 1 {
		return len(removed) > 0 && len(added) == 0, nil
	}
	before, errBefore := strconv.ParseInt(removed[0], 10, 64)
	after, errAfter := strconv.ParseInt(added[0], 10, 64)
	return errBefore == nil && errAfter == nil && after < before, nil
}

// numberIn returns the version in a row of a tool that numbers its migrations. It returns "" for Alembic, whose column
// has another name.
func numberIn(t *rowchange.Table, row [][]byte) string {
	i := slices.IndexFunc(t.Columns, func(c rowchange.Column) bool { return c.Name == "version" })
	if i < 0 {
		return ""
	}
	return string(row[i])
}
