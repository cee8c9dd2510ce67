package plan

import (
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/schema/objects"
)

// This file concerns migration records: the rows in which a tool such as Flyway or Rails lists the migrations that it
// has run. An undo keeps the objects that a migration created, and so it keeps its new records too.

// recordsIn returns NoRecords also for a table that the user has named.
func (p *planner) recordsIn(top *rowchange.Table) objects.RecordKind {
	if p.Narrowed() && p.SelectsTable(top) {
		return objects.NoRecords
	}
	return objects.RecordsIn(top)
}
