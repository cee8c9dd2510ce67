package conversion

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5/pgtype"

	"everpage/wal/pg"
)

// This file recognizes categorical columns, such as a status. A migration converts those value by value:
//
//	ALTER status TYPE text USING CASE status WHEN 'paid' THEN 'settled' ELSE status::text END
//
// So a witness, a row that lived through the migration, confirms only its own value. If all paid orders had been deleted,
// the others say nothing about 'paid'.

// A column of any type is categorical if its witnesses have few values, and repeat them.
const (
	maxCategories      = 20
	minRowsPerCategory = 3 // on average
)

// numberTypes are ordered by their ranges.
var numberTypes = []pg.Oid{pgtype.Int2OID, pgtype.Int4OID, pgtype.Int8OID, pgtype.Float4OID, pgtype.Float8OID, pgtype.NumericOID}

// Widens reports whether a change of type keeps or widens the range of a number. Such a column is never categorical,
// because a table may well have few prices or refer to few customers.
func Widens(before, after pg.Oid) bool {
	i := slices.Index(numberTypes, before)
	return i >= 0 && slices.Contains(numberTypes[i:], after)
}

// FewValues reports whether some rows with so many distinct values make a column categorical. NULL counts for neither.
func FewValues(distinct, rows int64) bool {
	return distinct <= maxCategories && rows >= minRowsPerCategory*distinct
}

// categorical reports whether a column is an enum or a boolean on either side of a migration, or has few values.
func (r *Reader) categorical(ctx context.Context, before, after column, found finding) (bool, error) {
	if Widens(before.Type, after.Type) {
		return false, nil
	}
	for _, c := range []column{before, after} {
		labels, err := r.labels(ctx, c)
		if err != nil {
			return false, err
		}
		if len(labels) > 0 || c.Type == pgtype.BoolOID {
			return true, nil
		}
	}
	return FewValues(found.confirmedValues, found.nonNullAgreeing), nil
}

// labels returns those of the enums in a column's type.
func (r *Reader) labels(ctx context.Context, c column) ([]string, error) {
	shape, err := r.shape(ctx, c, c.Until)
	return shape.Labels(), err
}

// reloadedAsByDump reports whether a column was replaced as by a dump: with its table, and by one of the same type. A
// dump also creates the user's types again, so those count as the same unless their labels differ.
func (r *Reader) reloadedAsByDump(ctx context.Context, dropped, successor column) (bool, error) {
	if dropped.table.Oid == successor.table.Oid {
		return false, nil
	}
	if dropped.Type == successor.Type || min(dropped.Type, successor.Type) < pg.FirstNormalOid {
		return dropped.sameType(successor), nil
	}
	before, err := r.labels(ctx, dropped)
	if err != nil {
		return false, err
	}
	after, err := r.labels(ctx, successor)
	return slices.Equal(before, after), err
}
