package masking

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"everpage/cmd/compute/endpoint/masking/leftover"
)

// withTables calls read with the user's tables, and a new session in which to read them.
func (r *run) withTables(ctx context.Context, read func(*ownerSession, []*leftover.Table)) error {
	reader, err := r.connectOwner(ctx)
	if err != nil {
		return err
	}
	defer reader.conn.Close(ctx)
	relations, err := r.relations(ctx, "relkind IN ('r', 'm')")
	if err != nil {
		return err
	}
	searchPaths := map[string]string{}
	for _, rel := range relations {
		searchPaths[rel.oid] = reader.searchPath(rel)
	}
	tables, err := leftover.Tables(ctx, r.conn, searchPaths)
	if err != nil {
		return fmt.Errorf("could not list the tables to search for masked values: %w", err)
	}
	read(reader, tables)
	return ctx.Err()
}

func (r *run) takeSample(ctx context.Context) error {
	return r.withTables(ctx, func(reader *ownerSession, tables []*leftover.Table) {
		r.sample = leftover.TakeSample(ctx, reader.conn, tables)
	})
}

// searchLeftovers notes the columns that still have values which the script has replaced.
func (r *run) searchLeftovers(ctx context.Context) error {
	if !r.changedAny {
		return nil
	}
	return r.withTables(ctx, func(reader *ownerSession, tables []*leftover.Table) {
		r.noteSearch(r.sample.Search(ctx, reader.conn, tables, r.changes))
	})
}

func (r *run) noteSearch(result leftover.Result) {
	if result.Values == 0 {
		r.notes = append(r.notes, "did not search for copies, because the script replaced no distinctive text in the sampled rows")
	} else {
		r.notes = append(r.notes, fmt.Sprintf("searched for copies of %d of the masked values, but not in numbers, dates or binary data", result.Values))
	}
	r.noteList("these tables were searched only in part, because of their size", slices.Collect(maps.Keys(result.Partial)))
	r.noteList("values of deleted rows also occur in these columns", describeCopies(result.OfDeleted))
	var failures []string
	for table, reason := range result.Failed {
		failures = append(failures, fmt.Sprintf("%s (%s)", table, reason))
		r.find(table, fmt.Sprintf("the search for masked values failed in %s (%s)", table, reason))
	}
	for column, origins := range result.OfReplaced {
		r.find(column, "values that it has masked are still in "+describeCopy(column, origins))
	}
	r.noteList(searchFailed, failures)
	r.noteList(valuesLeft, describeCopies(result.OfReplaced))
}

func describeCopies(copies leftover.Copies) []string {
	var items []string
	for column, origins := range copies {
		items = append(items, describeCopy(column, origins))
	}
	return items
}

func describeCopy(column string, origins map[string]bool) string {
	const maxOriginBytes = 80
	return fmt.Sprintf("%s (from %s)", column, joinWithin(slices.Sorted(maps.Keys(origins)), maxOriginBytes))
}
