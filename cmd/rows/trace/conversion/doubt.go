package conversion

import (
	"fmt"
	"slices"

	"everpage/cmd/rows/sqlscript"
	"everpage/pageapi/mvcc"
)

// This file has the two results of a check: a doubt, which keeps old values out of the table or calls for a warning, and a
// note, which tells the user what the history could not show.

// Doubt says that a value which is older than a commit cannot be converted, unless witnesses had that very value and
// kept it. Such a value is spared.
type Doubt struct {
	Commit     mvcc.Commit
	Reason     string // a clause for people, in the database's encoding
	SparesNull bool
	Spares     []string // the texts of the spared values, before and after their cast; sorted

	mild bool // other values have confirmed the cast, so this one may be written with a warning
}

// separate divides doubts into those that keep values out, and the mild ones.
func separate(all []Doubt) (doubts, unconfirmed []Doubt) {
	for _, d := range all {
		if d.mild {
			unconfirmed = append(unconfirmed, d)
		} else {
			doubts = append(doubts, d)
		}
	}
	return doubts, unconfirmed
}

// Concerns reports whether a value is in doubt, given its text, or nil for NULL.
func (d Doubt) Concerns(value []byte) bool {
	if value == nil {
		return !d.SparesNull
	}
	_, spared := slices.BinarySearch(d.Spares, string(value))
	return !spared
}

// Condition is Concerns in SQL, for the value of an expression. In a WHERE clause, it can be planned as a join.
func (d Doubt) Condition(expression string) string {
	const format = `(pg_catalog.num_nulls(%[1]s) = 0 OR %[2]t) AND NOT EXISTS (SELECT FROM pg_catalog.unnest(ARRAY[%[3]s]::text[]) everpage_spared
		WHERE everpage_spared = CASE WHEN pg_catalog.num_nulls(%[1]s) = 0 THEN pg_catalog.concat(%[1]s) END COLLATE "C")`
	return fmt.Sprintf(format, expression, !d.SparesNull, sqlscript.Literals(d.Spares))
}

// The formats of Doubt.Reason.
const (
	reasonNotACast          = "transaction %d converted column %s by more than a cast"
	reasonNoWitness         = "transaction %d rewrote column %s, and no row shows how it converted such a value"
	reasonReplaced          = "transaction %d replaced column %s, and the other rows got different values"
	reasonBackfilled        = "transaction %d added column %s, and the other rows did not get or keep its default"
	reasonSweep             = "transaction %d updated most rows, and may have filled or converted column %s for a migration"
	reasonBatches           = "transaction %d ended a series of updates that changed most values of column %s, perhaps for a migration"
	reasonNameReassigned    = "transaction %d altered the new table, in which the name %s has passed to another column"
	reasonPartitionDiverged = "transaction %d altered a partition, whose column %s has another history than the table's"
	reasonShapeChanged      = "transaction %d gave column %s its type, and labels or attributes that its values use have changed"
)

// doubtAllValues returns a doubt about all values of a column.
func doubtAllValues(commit mvcc.Commit, c column, format string) []Doubt {
	return []Doubt{{Commit: commit, Reason: fmt.Sprintf(format, commit.XID, quote(c.Name))}}
}

// doubtUnconfirmedValues returns a doubt about the values of a column that no witness had.
func doubtUnconfirmedValues(commit mvcc.Commit, c column, found finding) []Doubt {
	doubts := doubtAllValues(commit, c, reasonNoWitness)
	doubts[0].SparesNull = found.confirmsNull
	doubts[0].Spares = found.confirmedTexts
	return doubts
}

// warnOfUnconfirmedValues is like doubtUnconfirmedValues, but the doubt is mild.
func warnOfUnconfirmedValues(commit mvcc.Commit, c column, found finding) []Doubt {
	doubts := doubtUnconfirmedValues(commit, c, found)
	doubts[0].mild = true
	return doubts
}

// The formats of notes.
const (
	noteValuesOnlyCast = "transaction %d rewrote or replaced column %s of table %s; old values are only cast, " +
		"so check whether it would have treated them differently"
	noteUpdatesNotRepeated = "transaction %d added or altered column %s of table %s, and some rows have been updated; " +
		"if those updates belong to the migration, repeat them for the restored rows"
)

// tellUser adds a note about what a commit did to a column, once.
func (r *Reader) tellUser(format string, commit mvcc.Commit, c column) {
	text := fmt.Sprintf(format, commit.XID, quote(c.Name), quote(c.table.Schema, c.table.Name))
	if !slices.Contains(r.Notes, text) {
		r.Notes = append(r.Notes, text)
	}
}
