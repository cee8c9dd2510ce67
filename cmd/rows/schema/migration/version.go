package migration

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/mvcc"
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
func (s Selection) findLowering(ctx context.Context, table pg.Oid) ([]pg.TransactionID, error) {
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
	lowered, err := s.lowersVersion(ctx, table)
	if errors.Is(err, errNoVersions) || errors.Is(err, mvcc.ErrDamaged) || pageapi.CodeOf(err) == pageapi.Corrupt {
		return nil, nil // the direction remains unknown, and other tables can still be undone
	}
	if err != nil || !lowered {
		return nil, err
	}
	writers, err := s.Source.Writers(ctx, s.Set.Branch, s.Set.First().Start, s.Until, name)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(writers, func(xid pg.TransactionID) bool { return !s.Set.Contains(xid) }) {
		return nil, nil
	}
	return writers, nil
}

// mayHaveWritten reports whether the transactions may have changed the rows of a table. It reads none of them.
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

// lowersVersion reports whether a table has only lost versions during the transactions, or has had a number replaced with
// a lower one.
func (s Selection) lowersVersion(ctx context.Context, table pg.Oid) (bool, error) {
	before, err := s.versionsAt(ctx, table, s.Set.First().Start)
	if err != nil {
		return false, err
	}
	after, err := s.versionsAt(ctx, table, s.Set.Last().End)
	if err != nil {
		return false, err
	}
	removed, added := without(before, after), without(after, before)
	if len(removed) != 1 || len(added) != 1 {
		return len(removed) > 0 && len(added) == 0, nil
	}
	old, oldIsNumber := removed[0].number()
	next, nextIsNumber := added[0].number()
	return oldIsNumber && nextIsNumber && next < old, nil
}

// The names of the column that has the version.
const (
	numberColumn  = "version"
	alembicColumn = "version_num"
)

// version is the value of that column in one row.
type version struct{ column, text string }

func (v version) number() (int64, bool) {
	n, err := strconv.ParseInt(v.text, 10, 64)
	return n, err == nil && v.column == numberColumn
}

// without returns a list from which one occurrence of each of some other versions is removed.
func without(list, others []version) []version {
	list = slices.Clone(list)
	for _, v := range others {
		if i := slices.Index(list, v); i >= 0 {
			list = slices.Delete(list, i, i+1)
		}
	}
	return list
}

// errNoVersions means that the history lacks the rows of a table, or that these have no version.
var errNoVersions = errors.New("the versions cannot be read")

// versionsAt reads the versions in a table from its pages.
func (s Selection) versionsAt(ctx context.Context, table pg.Oid, at pg.LSN) (versions []version, _ error) {
	relations, err := s.relationsAt(ctx, at)
	if err != nil {
		return nil, err
	}
	r := relations[table]
	if r == nil || r.Kind == pageread.PartitionedTable || pageread.WhyUnreadable(r) != "" {
		return nil, errNoVersions
	}
	scanner := tabledef.Open(ctx, datadir.CatalogSource(s.Source.Pages.Past(s.Set.Branch)), at, s.Net.DatabaseOID)
	columns := scanner.Layouts(ctx, func(oid pg.Oid) bool { return oid == table })[table].Attributes
	if scanner.Err != nil {
		return nil, scanner.Err
	}
	i := slices.IndexFunc(columns, func(a tabledef.Attribute) bool {
		return strings.EqualFold(a.Name, numberColumn) || strings.EqualFold(a.Name, alembicColumn)
	})
	if i < 0 {
		return nil, errNoVersions
	}
	column := columns[i]
	var content []byte
	scanner.Each(ctx, table, tabledef.Fields{column.Name: func(v []byte) { content = v }}, func() {
		if content != nil {
			content = column.Canonical(content)
		}
		versions = append(versions, version{column.Name, string(content)})
	})
	return versions, scanner.Err
}
