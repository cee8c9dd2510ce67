package conversion

import (
	"bytes"
	"context"
	"slices"

	"everpage/wal/pg"
)

// This file finds the value that an old row gets in a column that was added since. There are two candidates: what
// ADD COLUMN recorded for the existing rows, and the column's default at the end of the migration. Today's catalogs have
// neither: a rewrite clears the record, and the default may have changed.

// Initial is the value of an added column in the rows that are older than the column.
type Initial struct {
	Known bool   // otherwise the row gets today's default
	Value []byte // as text of today's type; nil for NULL
}

func (i Initial) isNull() bool { return i.Value == nil }

func (i Initial) equal(other Initial) bool {
	return i.Known == other.Known && i.isNull() == other.isNull() && bytes.Equal(i.Value, other.Value)
}

// candidate is an Initial in the type that the column had in one period.
type candidate struct {
	Initial
	column    column
	printedAt pg.LSN // when Value was its text
	refuted   bool   // by a witness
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
	life := lifeOf(t.currentPeriods, today)
	added, final := life[0], last(life)
	previous := t.periodBefore(added.period)
	if previous == nil || final.Generated || added.isIdentity() {
		return Initial{}, nil, nil
	}
	c, err := r.whenAdded(ctx, previous, life)
	if err != nil {
		return Initial{}, nil, err
	}
	if c.refuted {
		return Initial{}, doubtAllValues(added.Began, final, reasonBackfilled), nil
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
	sparesInitial := func(d Doubt) bool { return initial.Known && !d.Concerns(initial.Value) }
	return initial, slices.DeleteFunc(doubts, sparesInitial), err
}

// periodBefore returns the last period without a column, given the first with it. It returns nil if no row passed from
// the one to the other: the table was created with the column, and is no migrated copy of the original.
func (t *Table) periodBefore(p *period) *period {
	if i := slices.Index(t.currentPeriods, p); i > 0 {
		return t.currentPeriods[i-1]
	}
	if !t.OriginalDropped() {
		return nil
	}
	dropped := last(t.originalPeriods)
	databaseReplaced := dropped.database != p.database
	if databaseReplaced || t.reader.isCanceledByUndo(dropped.Ended) { // the original was lost, not migrated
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
	m, err := r.migrationBetween(ctx, previous, added.period)
	if err != nil {
		return candidate{}, err
	}
	content := m.recordedByAddColumn(added)
	certain := content != nil || !m.mayHaveRewrittenTable()
	if !certain || r.mayHaveWrittenRows(m) {
		text, err := r.printStored(ctx, added, added.After, content)
		if err != nil {
			return candidate{}, err
		}
		found, err := r.compareWitnesses(ctx, question{migration: m, expectedValue: text, column: added, final: added})
		if err != nil {
			return candidate{}, err
		}
		if found.anyDiffers() || (!certain && !found.confirmsNull) {
			return r.candidateFromDefault(ctx, m, added)
		}
	}
	// The value is printed as late as its type lasts, so that an enum has its latest label.
	latest := lastOfFirstType(life)
	text, err := r.printStored(ctx, latest, latest.Until, content)
	return candidate{Initial: Initial{Known: true, Value: text}, column: added, printedAt: latest.Until}, err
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
	selected := ignoreSelected
	if r.isBeingUndone(added.Began) { // an undo keeps the added column, with the values that it got
		selected = countSelected
	}
	u, err := r.updatesDuring(ctx, life, selected)
	if err != nil {
		return c, nil, err
	}
	nullForbidden := c.isNull() && final.NotNull
	var found finding
	if c.Known && (u.mayExist || nullForbidden) {
		q, err := r.askFilled(ctx, previous, life, c)
		if err != nil {
			return c, nil, err
		}
		if found, err = r.compareWitnesses(ctx, q); err != nil {
			return c, nil, err
		}
		defaulted, err := r.hasDefault(ctx, final)
		if err != nil {
			return c, nil, err
		}
		switch {
		case !defaulted || found.agreeing > 0:
		case found.anyDiffers():
			other, err := r.candidateFromDefault(ctx, q.migration, q.column)
			if err != nil || !other.refuted {
				return other, nil, err
			}
		case nullForbidden:
			// There is no witness, and NULL is no longer allowed, so the row gets today's default.
			c = candidate{}
		}
	}
	doubts, err := r.checkSweeps(ctx, life, final, selected)
	mostDiffer := found.differing > found.agreeing
	filledFromDroppedColumn := found.anyDiffers() && added.table.LosesColumn(final.table)
	if mostDiffer || filledFromDroppedColumn {
		doubts = append(doubts, doubtAllValues(added.Began, final, reasonBackfilled)...)
	}
	if u.mayExist && len(doubts) == 0 {
		r.tellUser(noteUpdatesNotRepeated, added.Began, final)
	}
	return c, doubts, err
}

// askFilled returns the question whether the witnesses still had the value c when the filling must have been over: when
// NULL was forbidden, or else today. A value that is not NULL is followed only as long as its type lasts.
func (r *Reader) askFilled(ctx context.Context, previous *period, life []column, c candidate) (question, error) {
	filled := last(life)
	if !c.isNull() {
		filled = lastOfFirstType(life)
	}
	at := filled.Until
	if c.isNull() && filled.NotNull {
		filled = life[slices.IndexFunc(life, func(c column) bool { return c.NotNull })]
		at = filled.After
	}
	m, err := r.migrationBetween(ctx, previous, filled.period)
	if err != nil {
		return question{}, err
	}
	m.after, err = r.stateAt(ctx, filled.period, at)
	return question{migration: m, expectedValue: c.Value, column: filled, final: filled}, err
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
	stepsWithoutWitness := 0
	if c.isNull() { // NULL needs no witness
		stepsWithoutWitness = len(life)
	}
	all, _, err := t.checkAlterations(ctx, life[start:], final, stepsWithoutWitness)
	if err != nil {
		return Initial{}, nil, err
	}
	doubts, unconfirmed := separate(all)
	for _, d := range unconfirmed {
		if d.Concerns(c.Value) {
			t.reader.tellUser(noteValuesOnlyCast, d.Commit, final)
		}
	}
	if c.isNull() {
		return c.Initial, doubts, nil
	}
	// ALTER TYPE may have changed what the value's text means, in its first type or a later one.
	outdated, err := t.reader.textMayBeMisread(ctx, c)
	if err != nil {
		return Initial{}, nil, err
	}
	if outdated {
		return Initial{}, doubtAllValues(life[0].Began, final, reasonShapeChanged), nil
	}
	shapes, err := t.checkTypeShapes(ctx, life[start:])
	doubts = append(doubts, shapes...)
	if err != nil || c.column.sameType(final) {
		return c.Initial, doubts, err
	}
	sessions, err := t.reader.connectToClones(ctx, position{final.database, final.Until})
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
		doubts = append(doubts, doubtAllValues(retyped.Began, final, reasonNotACast)...)
	}
	return Initial{Known: true, Value: value}, doubts, nil
}
