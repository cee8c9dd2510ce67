package conversion

import (
	"context"
	"fmt"
	"slices"

	"everpage/pageapi/mvcc"
)

// This file checks the way of an old value to today's column: through each change of type, and into a successor.
//
// A period is a span in which no DDL touched the table's columns, and the life of a column is its definition in each
// period. The final column is the last of these, to whose type an old value is cast.

// Doubt says that a value which is older than a commit cannot be converted.
type Doubt struct {
	Commit     mvcc.Commit
	Reason     string // a clause for people, in the database's encoding
	SparesNull bool   // NULL can still be converted: there were witnesses, and all were NULL and stayed so
}

func newDoubt(commit mvcc.Commit, c column, format string) Doubt {
	return Doubt{Commit: commit, Reason: fmt.Sprintf(format, commit.XID, quote(c.Name))}
}

// The formats of Doubt.Reason.
const (
	converted   = "transaction %d converted column %s by more than a cast"
	unwitnessed = "transaction %d rewrote column %s, and no row shows how it converted the values"
	replaced    = "transaction %d replaced column %s, and the other rows got different values"
	backfilled  = "transaction %d added column %s, and the other rows did not get its default"
	reassigned  = "transaction %d altered the new table, in which the name %s has passed to another column"
)

const weakEvidence = "transaction %d rewrote column %s of table %s while all rows had one value in it; " +
	"the old values are only cast, so check whether that migration converted them in another way"

// Doubts checks the values of a column of the original table. today is the number of the column that continues it, or 0 if
// the caller restores the column as it was when it was dropped.
//
// There are up to three steps: the old column's changes of type, its replacement by a successor, and the successor's
// changes of type. A column that is generated in the end needs no check, because no old value is written to it.
func (t *Table) Doubts(ctx context.Context, old, today int) ([]Doubt, error) {
	life := lifeOf(t.original, old)
	successor := lifeOf(t.today, today)
	if len(life) == 0 {
		return nil, nil
	}
	final := last(slices.Concat(life, successor))
	if final.Generated {
		return nil, nil
	}
	doubts, err := t.checkRetypes(ctx, life, final, true)
	if err != nil || final.period == last(life).period {
		return doubts, err
	}

	// The successor takes over once the old column is gone and it has its name.
	dropped := last(life)
	start := slices.IndexFunc(successor, func(c column) bool {
		return c.After > dropped.Until && (c.Name == final.Name || c.Name == dropped.Name)
	})
	replacement, err := t.checkReplacement(ctx, dropped, successor[start], final)
	if err != nil {
		return nil, err
	}
	// An application rebuilds a lost table by running all its migrations again, without rows. If those end with the old
	// type, they need no witness.
	later, err := t.checkRetypes(ctx, successor[start:], final, !final.sameType(dropped))
	return slices.Concat(doubts, replacement, later), err
}

// checkRetypes checks each ALTER COLUMN TYPE in a column's life, for values that are cast directly to the final type. It also
// checks a rename whose transaction updated rows, as from price to cents.
//
//   - If the transaction wrote no rows, PostgreSQL kept the stored values, as for a longer varchar. There is no doubt.
//   - Otherwise one witness that does not agree with the cast refutes it.
//   - A rewrite may have had a USING clause. With needsWitness, a value that is not NULL must show that it did no harm.
//   - If all witnesses have one value, the user is told: a column of zeros agrees with any change of unit. They
//     show nothing if the transaction also updated rows, because it may have stored that value itself.
func (t *Table) checkRetypes(ctx context.Context, life []column, final column, needsWitness bool) (doubts []Doubt, _ error) {
	r := t.reader
	for i, after := range life[1:] {
		before := life[i]
		if r.reverted(after.Began) {
			continue
		}
		m, err := r.migration(ctx, before.period, after.period)
		if err != nil {
			return nil, err
		}
		retyped := m.retyped(after.Number)
		renamed := before.Name != after.Name && r.mayUpdate(m)
		if (!retyped && !renamed) || !r.mayWrite(m) {
			continue
		}
		found, err := r.examine(ctx, question{migration: m, old: &before, column: after, final: final})
		if err != nil {
			return nil, err
		}
		switch {
		case found.refuted:
			doubts = append(doubts, newDoubt(m.commit, final, converted))
		case !retyped || !needsWitness || !m.mayRewrite():
		case !found.valueAgrees:
			doubt := newDoubt(m.commit, final, unwitnessed)
			doubt.SparesNull = found.nullAgrees
			doubts = append(doubts, doubt)
		case found.uniform && r.mayUpdate(m):
			doubts = append(doubts, newDoubt(m.commit, final, unwitnessed))
		case found.uniform:
			r.Notes = append(r.Notes, fmt.Sprintf(weakEvidence, m.commit.XID, quote(final.Name), quote(final.table.Schema, final.table.Name)))
		}
	}
	return doubts, nil
}

// checkReplacement checks that values which were copied to a successor stayed the same. A successor that was left empty
// says nothing against the old values.
func (t *Table) checkReplacement(ctx context.Context, dropped, successor, final column) ([]Doubt, error) {
	r := t.reader
	if dropped.database != successor.database || r.reverted(dropped.Ended) {
		return nil, nil
	}
	m, err := r.migration(ctx, dropped.period, successor.period)
	if err != nil {
		return nil, err
	}
	found, err := r.examine(ctx, question{migration: m, old: &dropped, column: successor, final: final, onlyFilled: true})
	if err != nil || !found.refuted {
		return nil, err
	}
	return []Doubt{newDoubt(m.commit, final, replaced)}, nil
}

// NameDoubt returns nil unless names cannot tell which column of a successor table is which. That is so if the successor
// once had all names of the original, and one of those has since passed from a column that still exists to another.
func (t *Table) NameDoubt() *Doubt {
	if t.today == nil || !t.Succeeded() {
		return nil
	}
	old, final := last(t.original).columns(), last(t.today)
	today := final.columns()
	now := Match(today, old, false)
	for _, p := range slices.Backward(t.today) {
		columns := p.columns()
		then := Match(columns, old, false)
		if p.After < last(t.original).Until || slices.Contains(then, -1) {
			continue
		}
		for i, c := range old {
			holder := columns[then[i]].Number
			if now[i] >= 0 && today[now[i]].Number != holder && final.table.Has(holder) {
				return &Doubt{Commit: p.Ended, Reason: fmt.Sprintf(reassigned, p.Ended.XID, quote(c.Names[0]))}
			}
		}
	}
	return nil
}
