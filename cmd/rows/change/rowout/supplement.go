package rowout

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
)

// This file prints what a command has found out while the rows were being written.

// Supplement follows the rows. CSV has no place for it.
type Supplement struct {
	Lines  []string        // for a terminal, before the commands
	Fields json.RawMessage // a JSON object, whose fields join those of the output
}

// Supplement sets the supplement, which Finish prints.
func (w *Writer) Supplement(s Supplement) { w.supplement = s }

func (s Supplement) printLines(w io.Writer) {
	if len(s.Lines) > 0 {
		fmt.Fprintln(w)
	}
	for _, line := range s.Lines {
		fmt.Fprintln(w, Escape(line))
	}
}

// writeFields continues an open JSON object with the fields of another, if it has any, and a comma.
func writeFields(w io.Writer, object json.RawMessage) error {
	if len(object) == 0 {
		return nil
	}
	var indented bytes.Buffer
	if err := json.Indent(&indented, object, "", "  "); err != nil {
		return err
	}
	fields, ok := bytes.CutSuffix(bytes.TrimSpace(indented.Bytes()), []byte("\n}"))
	if !ok {
		return nil
	}
	_, err := fmt.Fprintf(w, "%s,", fields[1:])
	return err
}
