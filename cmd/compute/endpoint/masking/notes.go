package masking

import (
	"fmt"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// The beginnings of the notes on accepted findings. The cluster stores only the text of notes, and at most eight of them.
const (
	nothingChanged = "the script changed no table, so it has masked nothing"
	rolledBack     = "the script rolled back changes to these tables"
	valuesLeft     = "values that the script masked are still in these columns"
	searchFailed   = "the search for masked values failed in these tables"
)

// IsWarning reports whether a note of Run says that the data may not be masked as intended.
func IsWarning(note string) bool {
	beginning, _, _ := strings.Cut(note, ":")
	return slices.Contains([]string{nothingChanged, rolledBack, valuesLeft, searchFailed}, beginning)
}

// maxListBytes keeps a note within the size that the cluster stores.
const maxListBytes = 3500

// noteList adds a note with a sorted list, unless that is empty.
func (r *run) noteList(text string, items []string) {
	items = slices.Compact(slices.Sorted(slices.Values(items)))
	if len(items) > 0 {
		r.notes = append(r.notes, text+": "+pg.Text(joinWithin(items, maxListBytes)))
	}
}

// joinWithin lists the first item and as many more as fit into limit bytes, and counts the rest.
func joinWithin(items []string, limit int) string {
	size := 0
	for i, item := range items {
		size += len(pg.Text(item)) + len(", ")
		if i > 0 && size > limit {
			return fmt.Sprintf("%s, and %d more", strings.Join(items[:i], ", "), len(items)-i)
		}
	}
	return strings.Join(items, ", ")
}
