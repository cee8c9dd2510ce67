package conversion

import (
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/pageapi/mvcc"
)

// This file has the two results of a check: a doubt, which keeps old values out of the table, and a note, which tells the
// user what the history could not show.

// Doubt says that a value which is older than a commit cannot be converted, unless witnesses had that very value and
// kept it. Such a value is spared.
type Doubt struct {
	Commit     mvcc.Commit
	Reason     string // a clause for people, in the database's encoding
	SparesNull bool
	Spares     []string // the texts of the spared values, before and after their cast
}

// Concerns reports whether a value is in doubt, given its text, or nil for NULL.
func (d Doubt) Concerns(value []byte) bool {
	if value == nil {
		return !d.SparesNull
	}
	return !slices.Contains(d.Spares, string(value))
}

// Condition is Concerns in SQL, for the value of an expression.
func (d Doubt) Condition(expression string) string {
	var spared []string
	for _, text := range d.Spares {
		spared = append(spared, session.Literal(text))
	}
	const format = `CASE WHEN pg_catalog.num_nulls(%[1]s) = 1 THEN %[2]t ELSE pg_catalog.concat(%[1]s) COLLATE "C" <> ALL (ARRAY[%[3]s]::text[]) END`
	return fmt.Sprintf(format, expression, !d.SparesNull, strings.Join(spared, ", "))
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
