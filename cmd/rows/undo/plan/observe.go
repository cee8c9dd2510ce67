package plan

import (
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/schema/migration"
	"everpage/cmd/rows/schema/objects"
)

// This file looks at each change before it is planned. It holds back those that an undo keeps, which are rows loaded
// into new tables and new migration records, and collects the values that hint at a lossy change of type or at a large
// object.

// Observed is what the changes of a table or partition tree tell about objects.
type Observed struct {
	created   bool                 // the transactions created the table
	Records   migration.RecordKind // whether a tool such as Flyway lists its migrations in it
	Kept      int64                // the number of changes that the undo keeps
	Retypings map[string]*Retyping // by the name of the column
}

// observeAndKeep sees every change, and reports whether it stays.
func (p *planner) observeAndKeep(c *rowchange.Change) bool {
	t := p.observed(c.Table.Top())
	loaded := t.created && c.Kind == rowchange.Insert && !p.Options.EmptyNewTables
	// keepsRecord also keeps some deletions of records, so that the tool runs their migrations again.
	newRecord := t.Records != migration.NoRecords && p.keepsRecord(c)
	if loaded || newRecord {
		t.Kept++
		return true
	}
	if c.Kind != rowchange.Insert && (p.Options.Related || p.SelectsTable(c.Table)) {
		p.observeOldValues(t, c)
	}
	return false
}

// observed returns the entry of Restoration.Tables for a table, and makes it if there is none.
func (p *planner) observed(top *rowchange.Table) *Observed {
	if t := p.Restoration.Tables[top]; t != nil {
		return t
	}
	id := objects.ID{Class: objects.Relations, OID: top.OID}
	t := &Observed{
		created:   slices.ContainsFunc(p.Outline.Objects.Created, func(o *objects.Object) bool { return o.ID == id }),
		Records:   p.recordsIn(top),
		Retypings: map[string]*Retyping{},
	}
	p.Restoration.Tables[top] = t
	return t
}

// observeOldValues looks at the values that a change has removed, and that the undo may bring back.
func (p *planner) observeOldValues(t *Observed, c *rowchange.Change) {
	for i := range c.Table.Columns {
		column := &c.Table.Columns[i]
		removed := func(old []byte) bool { return old != nil && !rowout.Equal(old, elementOrZero(c.New, i)) }
		if column.OldType != "" && removed(c.Old[i]) {
			t.sample(c.Table.Top(), column, c.Old[i])
		}
		if !MayHoldOIDs(column) {
			continue
		}
		for _, step := range c.Steps { // a merge may restore the value from before any of them
			if old := elementOrZero(step.Old, i); step.Selected && removed(old) {
				p.addLargeObjectCandidates(old)
			}
		}
	}
}
