package report

import (
	"bufio"
	"io"
	"strconv"

	"everpage/cmd/rows/change/rowout"
)

// This file prints the rows that are in conflict or merged as CSV. That format has no place for the rest of a report.

// PrintCSV writes a line for each listed row. Its key is a JSON object. With protectFormulas, a value that a spreadsheet
// would evaluate gets a leading apostrophe. Otherwise the first such value is reported to warnings.
func (r *Report) PrintCSV(w io.Writer, protectFormulas bool, warnings io.Writer) error {
	b := bufio.NewWriter(w)
	out := rowout.NewCSV(b, protectFormulas, warnings)
	if err := out.Strings("status", "table", "key", "reason", "xid"); err != nil {
		return err
	}
	write := func(status string, l *List) error {
		return l.each(func(c Conflict) error {
			key, err := c.Key.MarshalJSON()
			if err != nil {
				return err
			}
			// XID is the later transaction, or 0 if that is unknown.
			var xid []byte
			if c.XID != 0 {
				xid = strconv.AppendUint(nil, uint64(c.XID), 10)
			}
			return out.Write([]byte(status), []byte(c.Table), key, []byte(c.Reason), xid)
		})
	}
	if err := write("conflict", &r.Conflicts); err != nil {
		return err
	}
	if err := write("merged", &r.Merged); err != nil {
		return err
	}
	return b.Flush()
}
