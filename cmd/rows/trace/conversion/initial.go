package conversion

import (
	"context"
	"slices"

	"everpage/wal/pg"
)

// This file finds the value that an old row gets in a column that was added since. There are two candidates: what
// ADD COLUMN recorded for the existing rows, and the column's default at the end of the migration. Today's catalogs have
// neither: a rewrite clears the record, and the default may have changed.
//
// A period is a span in which no DDL touched the table's columns, and the life of a column is its definition in each
// period, from the one in which it was added to the final one. A selected transaction is one that is being undone. To
// examine is to count the witnesses that agree with a constant and those that differ, of which one refutes it.

// Initial is the value of an added column in the rows that are older than the column.
type Initial struct {
	Known bool   // otherwise the row gets today's default
	Value []byte // as text of today's type; nil for NULL
}

// candidate is an Initial in the type that the column had in one period.
type candidate struct {
	Initial
	column  column
	printed pg.LSN // when Value was its text
	refuted bool   // by a witness
}

// Initial returns the initial value of today's column with a number, which continues no old column. It has three steps:
//
//   - whenAdded finds the value that the rows had when the column was added.
//   - whenFilled checks whether they were given other values afterwards.
//   - carryForward casts the value to today's type.
//
// If the witnesses refute both candidates, the result is a Doubt. That also holds for a selected transaction, because an
// undo keeps the columns that it added, with their values. The value is not Known for a generated or identity column, or
// for a volatile default.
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
	if c.refuted {
		return Initial{}, doubtAll(added.Began, final, backfilled), nil
	}
	c, filled, err := r.whenFilled(ctx, previous, life, c)
	if err != nil {
		return Initial{}, nil, err
	}
	initial, carried, err := t.carryForward(ctx, c, life)
	if err != nil {
		return Initial{}, nil, err
	}
	partitions, err := t.checkInitialOfPartitions(ctx, final, initial)
	doubts := slices.Concat(carried, filled, partitions)
	return initial, slices.DeleteFunc(doubts, func(d Doubt) bool { return initial.Known && !d.Concerns(initial.Value) }), err
}

// periodBefore returns the last period without a column, given the first with it. It returns nil if no row passed from
// the one to the other: the table was created with the column, and is no successor or only stands in for a lost table.
func (t *Table) periodBefore(p *period) *period {
	if i := slices.Index(t.today, p); i > 0 {
		return t.today[i-1]
	}
	// A successor only stands in if the whole database was replaced, or if the drop is being undone or has been undone.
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
	if !certain || r.mayWrite(m) {
		text, err := r.print(ctx, added, added.After, content)
		if err != nil {
			return candidate{}, err
		}
		found, err := r.examine(ctx, question{migration: m, constant: text, column: added, final: added})
		if err != nil {
			return candidate{}, err
		}
		if found.refuted() || (!certain && !found.nullAgrees) {
			return r.byDefault(ctx, m, added)
		}
	}
	// The value is printed as late as its type lasts, so that an enum has its latest label.
	latest := lastOfFirstType(life)
	text, err := r.print(ctx, latest, latest.Until, content)
	return candidate{Initial: Initial{Known: true, Value: text}, column: added, printed: latest.Until}, err
}

// whenFilled checks what other transactions did to the value c, which the rows got with the column. A migration that avoids
// long locks adds a column, sets its default, fills it at once or in batches, and perhaps makes it NOT NULL or drops the
// column from which it was filled.
//
//   - If all witnesses were given the default, that replaces c. So it does without witnesses, if NULL is no longer allowed.
//   - c is in doubt if a sweep changed the column, if most witnesses have other values, or if some have and an older column
//     was dropped afterwards.
//   - Otherwise the updates count as the application's work.
func (r *Reader) whenFilled(ctx context.Context, previous *period, life []column, c candidate) (candidate, []Doubt, error) {
	added, final := life[0], last(life)
	// Selected updates count only if the column was added by a selected transaction, since the undo then keeps its values.
	u, err := r.updatesDuring(ctx, life, r.selected(added.Began))
	if err != nil {
		return c, nil, err
	}
	forbidden := c.Value == nil && final.NotNull
	var found finding
	if c.Known && (u.exist || forbidden) {
		q, err := r.askFilled(ctx, previous, life, c)
		if err != nil {
			return c, nil, err
		}
		if found, err = r.examine(ctx, q); err != nil {
			return c, nil, err
		}
		defaulted, err := r.hasDefault(ctx, final)
		if err != nil {
			return c, nil, err
		}
		switch {
		case !defaulted || found.agreeing > 0:
		case found.refuted():
			other, err := r.byDefault(ctx, q.migration, q.column)
			if err != nil || !other.refuted {
				return other, nil, err
			}
		case forbidden:
			// There is no witness, and NULL is no longer allowed, so the row gets today's default.
			c = candidate{}
		}
	}
	doubts, err := r.checkSweeps(ctx, life, final, r.selected(added.Began))
	if found.differing > found.agreeing || (found.refuted() && added.table.LosesColumn(final.table)) {
		doubts = append(doubts, doubtAll(added.Began, final, backfilled)...)
	}
	if u.exist && len(doubts) == 0 {
		r.note(onlyDDL, added.Began, final)
	}
	return c, doubts, err
}

// askFilled returns the question whether the witnesses still had the value c when the filling must have been over: when
// NULL was forbidden, or else today. A value that is not NULL is followed only as long as its type lasts.
func (r *Reader) askFilled(ctx context.Context, previous *period, life []column, c candidate) (question, error) {
	filled := last(life)
	if c.Value != nil {
		filled = lastOfFirstType(life)
	}
	at := filled.Until
	if c.Value == nil && filled.NotNull {
		filled = life[slices.IndexFunc(life, func(c column) bool { return c.NotNull })]
		at = filled.After
	}
	m, err := r.migration(ctx, previous, filled.period)
	if err != nil {
		return question{}, err
	}
	m.after, err = r.state(ctx, filled.period, at)
	return question{migration: m, constant: c.Value, column: filled, final: filled}, err
}

// lastOfFirstType returns the last definition before a column's first change of type.
func lastOfFirstType(life []column) column {
	i := 1
	for i < len(life) && life[i].sameType(life[0]) {
		i++
	}
	return life[i-1]
}

// carryForward takes an initial value through the later changes of the column's type, like any old value.
func (t *Table) carryForward(ctx context.Context, c candidate, life []column) (Initial, []Doubt, error) {
	if !c.Known {
		return Initial{}, nil, nil
	}
	final := last(life)
	start := slices.IndexFunc(life, func(other column) bool { return other.period == c.column.period })
	exempt := 0
	if c.Value == nil { // NULL needs no witness
		exempt = len(life)
	}
	doubts, _, err := t.checkAlterations(ctx, life[start:], final, exempt)
	if err != nil || c.Value == nil {
		return c.Initial, doubts, err
	}
	// ALTER TYPE may have changed what the value's text means, in its first type (outdated) or a later one
	// (checkShapes).
	outdated, err := t.reader.outdated(ctx, c)
	if err != nil {
		return Initial{}, nil, err
	}
	if outdated {
		return Initial{}, doubtAll(life[0].Began, final, reshaped), nil
	}
	shapes, err := t.checkShapes(ctx, life[start:])
	doubts = append(doubts, shapes...)
	if err != nil || c.column.sameType(final) {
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
	if value == nil { // the cast has failed
		retyped := life[slices.IndexFunc(life, final.sameType)]
		doubts = append(doubts, doubtAll(retyped.Began, final, converted)...)
	}
	return Initial{Known: true, Value: value}, doubts, nil
}
