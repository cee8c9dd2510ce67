package report

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"

	"everpage/wal/pg"
)

// This file prints a report as JSON. The lists of rows may not fit into memory, so they are appended row by row to the
// encoding of the other fields.

// PrintJSON writes one object, with a line for each listed row. mode says whether the undo was rehearsed, applied or
// written as a script, and xids are its transactions.
func (r *Report) PrintJSON(w io.Writer, mode string, xids []pg.TransactionID) error {
	head, err := json.MarshalIndent(struct {
		Mode string             `json:"mode"`
		XIDs []pg.TransactionID `json:"xids"`
		*Report
	}{mode, xids, r}, "", "  ")
	if err != nil {
		return err
	}
	b := bufio.NewWriterSize(w, 1<<16) // it keeps its first error
	// head lacks the two lists, which are tagged json:"-". They go before its closing brace.
	b.Write(bytes.TrimSuffix(head, []byte("\n}")))
	write := func(name string, l *List) error {
		fmt.Fprintf(b, ",\n  %q: [", name)
		separator, end := "\n    ", "]"
		err := l.each(func(c Conflict) error {
			line, err := json.Marshal(c)
			if err == nil {
				b.WriteString(separator)
				_, err = b.Write(line)
			}
			separator, end = ",\n    ", "\n  ]"
			return err
		})
		b.WriteString(end)
		return err
	}
	if err := write("conflicts", &r.Conflicts); err != nil {
		return err
	}
	if err := write("merged", &r.Merged); err != nil {
		return err
	}
	b.WriteString("\n}\n")
	return b.Flush()
}
