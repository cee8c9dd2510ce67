package conversion

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/tabledef"
	"everpage/wal/pg"
)

// This file finds the value that an old row gets in a column that was added since. There are two candidates: what
// ADD COLUMN recorded for the existing rows, and the column's default at the end of the migration. Today's catalogs have
// neither: a rewrite clears the record, and the default may have changed.
//
// A period is a span in which no DDL touched the table's columns, and the life of a column is its definition in each
// period, from the one in which it was added to the final one.

// Initial is the value of an added column in the rows that are older than the column.
type Initial struct {
	Known bool   // otherwise the row gets today's default
	Value []byte // as text of today's type; nil for NULL
}

// candidate is an Initial in the type that the column had in one period.
type candidate struct {
	Initial
	column  column
	refuted bool // by a witness
}

// Initial returns the initial value of today's column with a number, which continues no old column. It has three steps:
//
//   - whenAdded finds the value that the rows had when the column was added.
//   - If that is NULL, whenFilled checks whether they were filled with the default afterwards.
//   - carryForward casts the value to today's type.
//
// If the witnesses refute both candidates, the result is a Doubt. The value is not Known for a generated or identity
// column, or for a default that is not constant.
func (t *Table) Initial(ctx context.Context, today int) (Initial, []Doubt, error) {
	r := t.reader
	life := lifeOf(t.today, today)
	added, final := life[0], last(life)
	previous := t.periodBefore(added.period)
	if previous == nil || final.Generated || added.Identity != 0 {
		return Initial{}, nil, nil
	}
	c, err := r.whenAdded(ctx, previous, life)
	if err != nil {
		return Initial{}, nil, err
	}
	if c.Known && c.Value == nil && !c.refuted {
		if c, err = r.whenFilled(ctx, previous, life); err != nil {
			return Initial{}, nil, err
		}
	}
	if c.refuted && !r.selected(added.Began) { // what the accident itself filled in is not owed to the rows that it deleted
		return Initial{}, []Doubt{newDoubt(added.Began, final, backfilled)}, nil
	}
	if !c.Known {
		return Initial{}, nil, nil
	}
	return t.carryForward(ctx, c, life)
}

// periodBefore returns the last period without a column, given the first with it. It returns nil if no row passed from
// the one to the other: the table was created with the column, and is no successor or only stands in for a lost table.
func (t *Table) periodBefore(p *period) *period {
	if i := slices.Index(t.today, p); i > 0 {
		return t.today[i-1]
	}
	dropped := last(t.original)
	if !t.Succeeded() || dropped.database != p.database || t.reader.reverted(dropped.Ended) {
		return nil
	}
	return dropped
}

// whenAdded returns the value that the rows had after the transaction that added the column.
//
// ADD COLUMN records a constant default, and leaves NULL without one. For a volatile default or a constrained domain it
// rewrites the table, and records nothing. So the record is certain unless it is absent after a rewrite; NULL then needs
// a witness. If the record does not hold, the default may.
func (r *Reader) whenAdded(ctx context.Context, previous *period, life []column) (candidate, error) {
	added := life[0]
	m, err := r.migration(ctx, previous, added.period)
	if err != nil {
		return candidate{}, err
	}
	content := m.missing(added)
	certain := content != nil || !m.mayRewrite()
	if !certain || (r.mayWrite(m) && !r.selected(m.commit)) {
		text, err := r.print(ctx, added, added.After, content)
		if err != nil {
			return candidate{}, err
		}
		found, err := r.examine(ctx, question{migration: m, constant: text, column: added, final: added})
		if err != nil {
			return candidate{}, err
		}
		if found.refuted || (!certain && !found.nullAgrees) {
			return r.byDefault(ctx, m, added)
		}
	}
	// The value is printed as late as its type lasts, so that an enum has its latest label.
	latest := added
	for i := 1; i < len(life) && life[i].sameType(added); i++ {
		latest = life[i]
	}
	text, err := r.print(ctx, latest, latest.Until, content)
	return candidate{Initial: Initial{Known: true, Value: text}, column: added}, err
}

// whenFilled decides between NULL and the default, for a column that began as NULL. A migration that avoids long locks
// adds a column, sets its default, fills it in batches, and perhaps makes it NOT NULL. The witnesses are read after that
// last step, or else today. NULL holds if one of them still has it, or if there is none and the column accepts it.
func (r *Reader) whenFilled(ctx context.Context, previous *period, life []column) (candidate, error) {
	null := candidate{Initial: Initial{Known: true}, column: life[0]}
	final := last(life)
	defaulted, err := r.hasDefault(ctx, final)
	if err != nil || !defaulted {
		return null, err
	}
	filled, at := final, final.Until
	if final.NotNull {
		filled = life[slices.IndexFunc(life, func(c column) bool { return c.NotNull })]
		at = filled.After
	}
	m, err := r.migration(ctx, previous, filled.period)
	if err != nil {
		return null, err
	}
	if m.after, err = r.state(ctx, filled.period, at); err != nil {
		return null, err
	}
	found, err := r.examine(ctx, question{migration: m, column: filled, final: filled})
	switch {
	case err != nil, found.nullAgrees:
		return null, err
	case found.refuted:
		return r.byDefault(ctx, m, filled)
	case final.NotNull:
		return candidate{}, nil
	}
	return null, nil
}

// hasDefault reports whether a column has a default or an identity at the end of its period. It needs no clone.
func (r *Reader) hasDefault(ctx context.Context, c column) (found bool, _ error) {
	const pgAttrdef = 2604
	var table pg.Oid
	var number int16
	s := r.scanner(ctx, position{c.database, c.Until})
	s.Each(ctx, pgAttrdef, tabledef.Fields{"adrelid": tabledef.Int(&table), "adnum": tabledef.Int(&number)}, func() {
		found = found || (table == c.table.Oid && int(number) == c.Number)
	})
	return found || c.Identity != 0, s.Err
}

// DefaultQuery returns the default of column $2 of table $1, or else of its domain, as an expression of the column's
// type. It also tells whether there is a default, and whether its value may differ between two evaluations. The catalogs
// record no dependencies on built-in functions, so that is read from the expression's tree. SQLVALUEFUNCTION is the node
// of CURRENT_DATE and its like.
const DefaultQuery = `
	SELECT format('(%s)::%s', coalesce(pg_get_expr(tree, attrelid), 'NULL'), format_type(atttypid, atttypmod)),
	       tree IS NOT NULL,
	       attidentity <> '' OR tree::text LIKE '%{SQLVALUEFUNCTION %' OR EXISTS (
	           SELECT FROM regexp_matches(tree::text, 'funcid ([0-9]+)', 'g') call
	           JOIN pg_proc p ON p.oid = call[1]::oid AND provolatile <> 'i')
	FROM pg_attribute
	JOIN pg_type y ON y.oid = atttypid
	LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
	CROSS JOIN coalesce(adbin, typdefaultbin) tree
	WHERE attrelid = $1 AND attnum = $2`

// byDefault evaluates the default that a column had after a migration, and compares the witnesses with it. A default that
// is not constant cannot be checked, and yields a candidate that is neither Known nor refuted.
func (r *Reader) byDefault(ctx context.Context, m *migration, c column) (candidate, error) {
	sessions, err := r.connect(ctx, m.after.position)
	if err != nil {
		return candidate{}, err
	}
	conn := sessions[0].Conn
	rows, err := session.Query(ctx, conn, DefaultQuery, fmt.Sprint(c.table.Oid), fmt.Sprint(c.Number))
	if err != nil {
		return candidate{}, err
	}
	expression, exists, varies := rows[0][0], rows[0][1] == "t", rows[0][2] == "t"
	if varies {
		return candidate{}, nil
	}
	var value []byte
	if exists {
		if value, err = evaluate(ctx, conn, expression); err != nil {
			return candidate{}, err
		}
	}
	found, err := r.examine(ctx, question{migration: m, constant: value, column: c, final: c})
	return candidate{Initial{Known: true, Value: value}, c, found.refuted}, err
}

// carryForward takes an initial value through the later changes of the column's type, like any old value.
func (t *Table) carryForward(ctx context.Context, c candidate, life []column) (Initial, []Doubt, error) {
	final := last(life)
	start := slices.IndexFunc(life, func(other column) bool { return other.period == c.column.period })
	doubts, err := t.checkRetypes(ctx, life[start:], final, c.Value != nil)
	if err != nil || c.Value == nil || c.column.sameType(final) {
		return c.Initial, doubts, err
	}
	sessions, err := t.reader.connect(ctx, position{final.database, final.Until})
	if err != nil {
		return Initial{}, nil, err
	}
	cast, err := createCast(ctx, sessions[0].Conn, "initial", c.column, final)
	if err != nil {
		return Initial{}, nil, err
	}
	value, err := evaluate(ctx, sessions[0].Conn, cast(literal(c.Value)))
	if err != nil {
		return Initial{}, nil, err
	}
	if value == nil {
		retyped := life[slices.IndexFunc(life, final.sameType)]
		doubts = append(doubts, newDoubt(retyped.Began, final, converted))
	}
	return Initial{Known: true, Value: value}, doubts, nil
}
