package report

import (
	"fmt"
	"io"
)

// This file tells who has to wait while the undo runs.

// Lock tells whom the undo makes wait for a table, until it commits.
type Lock struct {
	Table  string   `json:"table"`
	Blocks Blocking `json:"blocks"`
}

// Blocking is the work that a Lock holds up.
type Blocking string

// The values of Blocking. Each includes the ones before.
const (
	BlocksRows   Blocking = "rows" // writes of the rows that the undo writes or refers to
	BlocksWrites Blocking = "writes"
	BlocksReads  Blocking = "reads"
)

// PrintLocks says whom the undo makes wait.
func (r *Report) PrintLocks(w io.Writer) {
	tables := map[Blocking][]string{}
	for _, l := range r.Locks {
		tables[l.Blocks] = append(tables[l.Blocks], l.Table)
	}
	var items []string
	add := func(blocks Blocking, format string) {
		if len(tables[blocks]) > 0 {
			items = append(items, fmt.Sprintf(format, Abridge(tables[blocks])))
		}
	}
	add(BlocksReads, "readers and writers of %s")
	add(BlocksWrites, "writers of %s")
	add(BlocksRows, "writers of the affected rows of %s, or all writers if those rows are busy")
	printItems(w, "These will wait for the undo's locks", items)
}
