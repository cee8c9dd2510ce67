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
	created   bool
	Records   migration.RecordKind
	Kept      int64
	Retypings map[string]*Retyping // by the name of the column
}

// keeps sees every change, and reports whether it stays.
func (p *planner) keeps(c *rowchange.Change) bool {
	top := c.Table.Top()
	t := p.Restoration.Tables[top]
	if t == nil {
		t = &Observed{Retypings: map[string]*Retyping{}, created: slices.ContainsFunc(p.Outline.Objects.Created, func(created *objects.Object) bool {
			return created.ID == objects.ID{Class: objects.Relations, OID: top.OID}
		})}
		p.Restoration.Tables[top] = t
		t.Records = p.recordsIn(top)
	}
	loaded := t.created && c.Kind == rowchange.Insert && !p.Options.EmptyNewTables
	if loaded || (t.Records != migration.NoRecords && p.keepsRecord(c)) {
		t.Kept++
		return true
	}
	if c.Kind != rowchange.Insert && (p.Options.Related || p.SelectsTable(c.Table)) {
		for i := range c.Table.Columns {
			column, old := &c.Table.Columns[i], c.Old[i]
			if old != nil && column.OldType != "" && !rowout.Equal(old, element(c.New, i)) {
				t.sample(top, column, old)
			}
			for n := 0; n < len(c.Steps) && MayHoldOIDs(column); n++ {
				if old := element(c.Steps[n].Old, i); c.Steps[n].Selected && !rowout.Equal(old, element(c.New, i)) {
					p.refer(old)
				}
			}
		}
	}
	return false
}
