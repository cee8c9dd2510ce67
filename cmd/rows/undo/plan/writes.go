package plan

import (
	"context"

	"everpage/cmd/rows/change/rowchange"
)

// This file leads from the rows of a plan back to the transactions that wrote them. A plan has only the net change of each
// row, so the history is read a second time. Only an undo with conflicts needs that.

// Writes calls fn for each row that the transactions wrote, as rowchange.Source.Writes does. It omits the rows of a
// dropped database.
func (p *Plan) Writes(ctx context.Context, fn func(rowchange.WrittenRow)) error {
	set := p.Outline.Set
	// Later has the selected transactions that wrote in the database's successor.
	if d := p.Outline.DroppedDatabase; d != nil {
		set = d.Later
	}
	return p.Outline.Source.Writes(ctx, set, p.filter, fn)
}

// RowIDs returns the IDs of the rows, in the order of their numbers.
func (b *Batch) RowIDs() ([]rowchange.RowID, error) {
	ids := make([]rowchange.RowID, b.Rows)
	in := b.Reader()
	for i := range ids {
		row, err := in.Next()
		if err != nil {
			return nil, err
		}
		ids[i] = row.ID
	}
	return ids, nil
}
