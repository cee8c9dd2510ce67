package reference

import (
	"fmt"
	"strings"

	"everpage/cmd/rows/trace/rowtrace"
)

// This file turns a list of holders into SQL. A holder is a row at one position, and its outcome says whether it still
// holds its key at the end of the history. The list goes to a server that knows those rows by their leaf, which is the
// table or partition that stores them, and their TID. A row that is not listed has kept its key.

// Holders lists rows of one position with what has become of their keys. The zero value is empty.
type Holders struct {
	count                          int
	leaves, tids, outcomes, latest []byte // the elements of four parallel arrays
}

// Add appends a row.
func (list *Holders) Add(h rowtrace.Holder) {
	separator := ","
	if list.count == 0 {
		separator = ""
	}
	list.count++
	list.leaves = fmt.Appendf(list.leaves, "%s%d", separator, h.Leaf)
	list.tids = fmt.Appendf(list.tids, `%s"(%d,%d)"`, separator, h.TID.Block, h.TID.Item)
	list.outcomes = fmt.Appendf(list.outcomes, "%s%d", separator, h.Outcome)
	list.latest = fmt.Appendf(list.latest, "%s%d", separator, h.Latest)
}

// Len returns the number of rows.
func (list *Holders) Len() int { return list.count }

// FromItem returns the list as a table named holder, with the columns leaf, tid, outcome and latest. latest is the xmin
// of the row's last version, or 0 if it no longer holds its key.
func (list *Holders) FromItem() string {
	return fmt.Sprintf(`ROWS FROM (
    pg_catalog.unnest('{%s}'::pg_catalog.oid[]),
    pg_catalog.unnest('{%s}'::pg_catalog.tid[]),
    pg_catalog.unnest('{%s}'::pg_catalog.int4[]),
    pg_catalog.unnest('{%s}'::pg_catalog.xid[])) holder (leaf, tid, outcome, latest)`, list.leaves, list.tids, list.outcomes, list.latest)
}

// Join returns a clause that gives each row p of the table its holder, or NULLs if it is not listed.
func (list *Holders) Join() string {
	return " LEFT JOIN " + list.FromItem() + "\nON holder.leaf OPERATOR(pg_catalog.=) p.tableoid AND holder.tid OPERATOR(pg_catalog.=) p.ctid"
}

// Has returns an SQL condition: the joined holder has one of some outcomes. It is never NULL.
func Has(outcomes ...rowtrace.Outcome) string {
	numbers := make([]string, len(outcomes))
	for i, o := range outcomes {
		numbers[i] = fmt.Sprint(int(o))
	}
	return fmt.Sprintf("(coalesce(holder.outcome, %d) OPERATOR(pg_catalog.=) ANY ('{%s}'))", rowtrace.KeyKept, strings.Join(numbers, ","))
}

// Unidentified tests whether the joined row may live on under another key. A row that has its key and its values may
// then still be another one.
var Unidentified = Has(rowtrace.KeyChanged, rowtrace.TableDropped)
