package undo

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"slices"
)

// The positions of fields in a line of a batch. The mask is followed by the old and the new value of each column.
const (
	actionField = 1
	maskField   = 5
)

func (s *step) stagingColumns() string {
	list := []string{"n bigint", `action "char"`, "source_table oid", "source_tid bigint", "prior xid", "changed varbit"}
	for _, c := range s.table.Columns {
		list = append(list, fmt.Sprintf(`old%[1]d text COLLATE "C", new%[1]d text COLLATE "C"`, c.Number))
	}
	return commas(list...)
}

// selectsBy reports whether rows are found or filtered by the column with a number.
func (s *step) selectsBy(number int) bool {
	return s.key == nil || s.filtered || slices.Contains(s.key.child.columns, number)
}

// sent reports whether any staged row has a value of a column.
func (s *step) sent(c column) bool {
	return s.known(c) && (s.inserts+s.deletes > 0 || s.touched(c.number) || s.selectsBy(c.number))
}

// stagedRows returns the batch as COPY text. Of an update it has only the columns that changed or that select the row.
func (in *Input) stagedRows(s *step) io.Reader {
	p := &projection{in: bufio.NewReaderSize(io.NewSectionReader(in.file, s.start, s.end-s.start), 1<<16)}
	for _, c := range s.table.Columns {
		p.always = append(p.always, s.selectsBy(c.Number))
	}
	if !slices.Contains(p.always, false) {
		return p.in
	}
	return p
}

// projection replaces the values that an update left alone with NULL.
type projection struct {
	in     *bufio.Reader
	always []bool // by column: keep its value all the same
	out    bytes.Buffer
}

func (p *projection) Read(b []byte) (int, error) {
	for p.out.Len() < len(b) {
		line, err := p.in.ReadBytes('\n')
		if err == io.EOF && len(line) == 0 {
			break
		} else if err != nil {
			return 0, fmt.Errorf("could not read a temporary file: %w", err)
		}
		p.out.Write(p.project(p.out.AvailableBuffer(), line[:len(line)-1]))
	}
	return p.out.Read(b)
}

func (p *projection) project(out, line []byte) []byte {
	var action, mask []byte
	i := 0
	for value := range bytes.SplitSeq(line, []byte{'\t'}) {
		switch column := (i - maskField - 1) / 2; {
		case i == actionField:
			action = value
		case i == maskField:
			mask = value
		case i > maskField && action[0] != deleteRow && mask[column] == '0' && !p.always[column]:
			value = []byte(`\N`)
		}
		out = append(append(out, value...), '\t')
		i++
	}
	out[len(out)-1] = '\n'
	return out
}
