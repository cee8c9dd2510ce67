package plan

import (
	"context"
	"fmt"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/life/rowlife"
)

// findDuplicates looks for later insertions that equal the rows which would return to a table without a key, as after a
// repair by hand. Package apply decides what they mean for the destination's table.
func (h *history) findDuplicates(ctx context.Context, rows []resolved) error {
	var returning []*resolved
	var deletions []*rowchange.Change
	for i := range rows {
		r := &rows[i]
		returns := r.State == rowlife.Pending && r.Kind == rowchange.Delete && r.change.Kind == rowchange.Delete
		if returns && len(r.change.Table.Key) == 0 && h.plan.maySelect(r.change.Table) {
			returning = append(returning, r)
			deletions = append(deletions, r.change)
		}
	}
	duplicates, err := h.duplicateTracer.Duplicates(ctx, deletions)
	if err != nil {
		return fmt.Errorf("could not read the later insertions into table %s: %w", rowout.Escape(h.table.String()), err)
	}
	for i, r := range returning {
		r.duplicate = duplicates[i]
	}
	return nil
}
