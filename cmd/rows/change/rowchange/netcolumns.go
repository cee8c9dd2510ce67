package rowchange

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/read/timeline"
	"everpage/wal/pg"
)

// This file gives all changes of a table one list of columns, although DDL between the members may have added and dropped
// some. Where a Change could not express what happened to a value, the table is refused as inexact.

// netTable describes a table for all the changes of a set, although its columns may differ between them.
type netTable struct {
	timeline.Definitions
	described          *Table                   // nil until versionGraph.describe has set it and the next four fields
	missing            map[int][]byte           // by attnum: the values of rows that are older than the column
	lastComputedColumn int                      // the last column that another transaction added by a rewrite, or 0
	lastingColumns     []int                    // the indexes in described.Columns of those that exist throughout
	identifyingColumns []int                    // the key among those, or else all
	transient          map[int]pg.TransactionID // by attnum: the member that dropped a column which another member added
}

// describe sets the fields of t. Only DDL from the first to the last member that changed the tree counts. A column's
// life is the definitions of that time that have it. A column that does not exist throughout is treated as follows:
//
//   - If a member added it or dropped it, it is marked as Added or Dropped. If members did both, it is left out.
//   - If another transaction added it, it is an ordinary column, in which older rows have its default. If that
//     transaction rewrote the table, their values are unknown; see checkComplete.
//   - If another transaction dropped it, it is left out with a note. If another column took its name, the table is
//     inexact.
func (g *versionGraph) describe(ctx context.Context, t *netTable) (err error) {
	if t.described != nil {
		return nil
	}
	first, last := t.At(g.membersRange.After), t.At(g.membersRange.Until)
	list := t.Definitions[slices.Index(t.Definitions, first) : slices.Index(t.Definitions, last)+1]
	table := g.values.catalogsAtEnds.table(t.Last().Relation)
	t.missing = map[int][]byte{}
	for number := 1; number <= len(last.Attributes); number++ {
		life := slices.DeleteFunc(slices.Clone(list), func(d *timeline.Definition) bool { return !d.Has(number) })
		if len(life) == 0 {
			continue
		}
		c, err := g.describeColumn(ctx, life, number)
		if err != nil {
			return err
		}
		t.missing[number] = c.Missing
		c.Added, c.Dropped = life[0] != first && g.set.Contains(life[0].Began.XID), life.Last() != last
		if c.Dropped && !g.set.Contains(life.Last().Ended.XID) {
			if slices.ContainsFunc(last.Attributes, func(a tabledef.Attribute) bool { return a.Name == c.Name }) {
				return inexact{fmt.Errorf("transaction %d replaced its column %q between the selected transactions; select those before and after it separately",
					life.Last().Ended.XID, c.Name)}
			}
			g.report.Notes = appendNew(g.report.Notes, fmt.Sprintf("transaction %d, which is not selected, dropped column %q; its values are left out",
				life.Last().Ended.XID, c.Name))
			continue
		}
		if c.Added && c.Dropped {
			continue
		}
		if !c.Added {
			c.Missing = nil
			if life[0] != first && life[0].File != t.At(life[0].Began.Start).File {
				t.lastComputedColumn = number
			}
		}
		table.Columns = append(table.Columns, c)
	}
	// The table is a partition. Its columns take the order of the root's (g.top), so that rows of different partitions
	// line up.
	if table.OID != g.root {
		if g.top.Definitions, err = g.values.schema.Table(ctx, g.root); err != nil {
			return err
		}
		if err := g.describe(ctx, &g.top); err != nil {
			return err
		}
		table.Root = g.top.described
		sortLike(table.Columns, table.Root)
	}
	t.described = table
	t.findKey(first, last)
	return nil
}

// findKey sets the key of the described table, and the columns by which its rows are paired.
func (t *netTable) findKey(first, last *timeline.Definition) {
	table := t.described
	for _, number := range last.Key {
		table.Key = append(table.Key, columnIndex(table.Columns, int(number)))
	}
	keyed := len(last.Key) > 0 && !slices.ContainsFunc(last.Key, func(number int16) bool { return !first.Has(int(number)) })
	for i, c := range table.Columns {
		if !first.Has(c.Number) || c.Dropped {
			continue
		}
		t.lastingColumns = append(t.lastingColumns, i)
		if !keyed || slices.Contains(table.Key, i) {
			t.identifyingColumns = append(t.identifyingColumns, i)
		}
	}
}

// describeColumn describes a column that all of some definitions have.
//
// The name and the type come from the last definition. The first one supplies the old name and type, and the value of
// rows that are older than the column, which a later rewrite would have cleared.
func (g *versionGraph) describeColumn(ctx context.Context, life timeline.Definitions, number int) (c Column, err error) {
	var old Column
	for i, d := range slices.Compact(timeline.Definitions{life[0], life.Last()}) {
		a, declared := d.Attributes[number-1], d.Declarations[number-1]
		p, err := g.values.printerFor(ctx, d, a)
		if err != nil {
			return c, err
		}
		typ, err := session.Query(ctx, p.Conn, "SELECT format_type($1, $2)", fmt.Sprint(a.Type), fmt.Sprint(declared.Modifier))
		if err != nil {
			return c, err
		}
		if c = (Column{Number: number, Name: a.Name, Type: typ[0][0], Generated: declared.Generated, Identity: declared.Identity}); i > 0 {
			break
		}
		// Printing needs no collation, and the clone may lack it.
		if old, a.Collation = c, 0; a.Missing != nil {
			value, err := a.Content(a.Missing, nil)
			if err != nil {
				return c, err
			}
			text, err := p.Print(ctx, []tabledef.Attribute{a}, [][][]byte{{value}})
			if err != nil {
				return c, err
			}
			old.Missing = text[0][0]
		}
	}
	c.Missing = old.Missing
	c.setOld(old.Name, old.Type)
	return c, nil
}

// arrange turns the values of a tuple of some definition into those of the described columns.
func (t *netTable) arrange(values [][]byte) [][]byte {
	row := make([][]byte, len(t.described.Columns))
	for i := range row {
		if number := t.described.Columns[i].Number; number <= len(values) {
			row[i] = values[number-1]
		} else {
			row[i] = t.missing[number]
		}
	}
	return row
}

// checkComplete fails if a row of some definition lacks a value that a rewrite computed for the other rows.
func (t *netTable) checkComplete(d *timeline.Definition) error {
	if t.lastComputedColumn <= len(d.Attributes) {
		return nil
	}
	added := t.Definitions[slices.IndexFunc(t.Definitions, func(d *timeline.Definition) bool { return d.Has(t.lastComputedColumn) })]
	return inexact{fmt.Errorf("transaction %d added column %q and rewrote the table between the selected transactions; select those before and after it separately",
		added.Began.XID, added.Attributes[t.lastComputedColumn-1].Name)}
}

// transientColumns returns netTable.transient, if the filter asks for the values of dropped columns.
func (n *netting) transientColumns(list timeline.Definitions) map[int]pg.TransactionID {
	columns := map[int]pg.TransactionID{}
	for number := len(list[0].Attributes) + 1; n.IncludeDroppedValues && number <= len(list.Last().Attributes); number++ {
		life := slices.DeleteFunc(slices.Clone(list), func(d *timeline.Definition) bool { return !d.Has(number) })
		if len(life) > 0 && life.Last() != list.Last() && !life.Last().Declarations[number-1].Generated &&
			n.set.Contains(life[0].Began.XID) && n.set.Contains(life.Last().Ended.XID) {
			columns[number] = life.Last().Ended.XID
		}
	}
	return columns
}

// checkTransientColumns fails if a Change cannot express what other transactions did to a row, given its first version.
//
// That is so if a member added a column, another transaction stored a value in it, and a member dropped it. The column
// is not among the described ones, so an undo would silently lose that value. list is empty if no member changed the
// row. A version's born is nil if it is older than the span.
func (g *versionGraph) checkTransientColumns(first *rowVersion, list []transition) error {
	var previous *rowVersion
	for v := first; v != nil && len(list) > 0; previous, v = v, v.next {
		table := v.block.file.table
		for number, dropper := range table.transient {
			if v.born == nil || v.born.selected || !table.At(v.born.End).Has(number) {
				continue
			}
			a := table.At(v.born.End).Attributes[number-1]
			is, err := g.storedValue(v, table.At(v.born.End), number)
			if err != nil {
				return err
			}
			// The row came from another partition, whose tuples have another layout.
			if previous != nil && previous.block.file.table != table {
				previous = nil
			}
			was, err := g.storedValue(previous, table.At(v.born.Start), number)
			if err != nil {
				return err
			} else if is != nil && !sameValue(was, is) {
				return inexact{fmt.Errorf("transaction %d wrote column %q, which the selected transactions added and dropped; select transaction %d separately",
					v.born.XID, a.Name, dropper)}
			}
		}
	}
	return nil
}

// storedValue returns a column's content or TOAST pointer. Without a version, it is that of rows older than the column.
func (g *versionGraph) storedValue(v *rowVersion, d *timeline.Definition, number int) ([]byte, error) {
	a := &d.Attributes[number-1]
	value := a.Missing
	if v != nil {
		tuple, err := g.tuple(v)
		if err != nil {
			return nil, err
		}
		values, err := d.Values(tuple, number)
		if value = values[number-1]; err != nil {
			return nil, err
		}
	}
	if value == nil || a.External(value) {
		return value, nil
	}
	return a.Content(value, nil)
}
