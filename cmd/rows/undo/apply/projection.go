package apply

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strconv"

	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/cmd/rows/undo/plan"
	"everpage/wal/pg"
)

// This file turns the rows of a batch into the COPY text for the table staged (staging.go). It arranges their values by
// today's columns, and leaves out the values and rows that no statement needs.
//
// Each column of a row has marks. MarkDiffers says that it has an old value to get back, MarkWritten that another
// transaction wrote it, MarkUnrevertible that a change of it cannot be reverted, and MarkEdited that another transaction
// changed its value.

// stagedRows returns the batch as COPY text, arranged by the destination's columns. Of an update it has only the columns
// that changed or that select the row.
func (s *step) stagedRows() io.Reader { return s.newProjection() }

func (s *step) newProjection() *projection {
	p := &projection{step: s, in: s.Reader()}
	for _, c := range s.dest.columns {
		p.alwaysStaged, p.parentKey = append(p.alwaysStaged, s.selectsRowsBy(c)), append(p.parentKey, s.isReferencedKey(c))
	}
	p.olds, p.news, p.marks = make([][]byte, len(p.alwaysStaged)), make([][]byte, len(p.alwaysStaged)), make([]byte, len(p.alwaysStaged))
	return p
}

// projection is an io.Reader that converts the rows of a batch as they are read.
type projection struct {
	*step
	in                      *plan.RowReader
	alwaysStaged, parentKey []bool // by column: its value is staged even if it is unchanged; children refer to it
	out                     bytes.Buffer

	// The current row, with its values and marks by the destination's columns.
	n          int64
	row        *plan.Row
	olds, news [][]byte
	marks      []byte
}

func (p *projection) Read(b []byte) (_ int, err error) {
	for p.out.Len() < len(b) && p.n < p.Rows {
		if p.row, err = p.in.Next(); err != nil {
			return 0, err
		}
		p.n++
		if p.project() {
			p.out.Write(p.appendLine(p.out.AvailableBuffer()))
		}
	}
	return p.out.Read(b)
}

// project fills olds, news and marks, and reports whether the program needs the row.
//
// Most columns keep the values and marks of the batch. The exceptions are:
//
//   - A returning row gets every column back, and the initial value in one that it never had. A column that another
//     transaction wrote counts as stuck.
//   - A column that replaces a dropped one is expected to have its initial value, unless the transactions wrote it. It
//     is left alone if the row is gone, or if no value was lost.
//
// A target needs all inserts and deletes, and the updates with a changed or stuck column that is not generated. A step
// that is only a parent needs the rows that may have lost a referenced key.
func (p *projection) project() (needed bool) {
	action, marks := p.row.Action, p.row.Marks
	// Gone says that another transaction has deleted the row since.
	gone := p.row.State == rowlife.Gone
	needed = action == plan.Insert || (action == plan.Delete && p.isWritten())
	for i := range p.dest.columns {
		c := &p.dest.columns[i]
		source := p.oldValueIndex(c)
		before, after, mark := p.row.Old(source), p.row.New(c.newIndex), elementOrZero(marks, source)
		switch {
		case action == plan.Insert:
			if source < 0 {
				before = c.initialValue
			}
			mark |= plan.MarkDiffers
			if mark&plan.MarkWritten != 0 {
				mark |= plan.MarkUnrevertible
			}
		case action == plan.Update && c.replacesDropped:
			if !c.hasNewValues() {
				after = c.initialValue
			}
			// A lost NULL replaces only the successor's initial value. That is unknown if a rewrite stored it.
			mark |= elementOrZero(marks, c.newIndex) & plan.MarkWritten
			unknownInitial := c.hasDefault && c.initialValue == nil && after == nil && mark&plan.MarkWritten == 0
			nothingLost := rowout.Equal(before, after) || (before == nil && !rowout.Equal(after, c.initialValue))
			if gone || (nothingLost && !unknownInitial) {
				before, mark = nil, 0
			}
		}
		if action == plan.Update && mark&plan.MarkDiffers == 0 && !p.alwaysStaged[i] {
			after = nil
		}
		if mark&(plan.MarkDiffers|plan.MarkUnrevertible) != 0 {
			mayHaveLostKey := p.parentKey[i] || len(p.ReinsertedRows) > 0
			needed = needed || (p.isWritten() && !c.generated) || (p.role == roleParent && mayHaveLostKey)
		}
		p.olds[i], p.news[i], p.marks[i] = before, after, mark
	}
	return needed
}

// oldValueIndex returns the batch's column from which one of today's gets its old value in the current row, or noColumn.
func (p *projection) oldValueIndex(c *column) int {
	if elementOrZero(p.row.Marks, c.newIndex)&plan.MarkDiffers != 0 { // a successor has lost a value of its own
		return c.newIndex
	}
	return c.oldIndex
}

// refusal returns why the row is in conflict whatever the table holds, or nil. Only a Pending row can be written, and
// only if its partition still exists, nobody else may have restored it, and no migration casts doubt on its values.
func (p *projection) refusal() []byte {
	// Leaves are the partitions that had the row's new and old versions.
	for _, oid := range p.row.Leaves {
		if p.dest.expiredPartitions[oid] { // the partition is gone, and has no successor
			return misfitReason(fmt.Sprintf("partition %s has been dropped or detached since", p.Leaves[oid])).text()
		}
	}
	switch state := p.row.State; {
	// That the row was not found among an earlier undo's inserts proves its absence only if all those are explained.
	case p.row.Fate == rowtrace.RowNotRestored && !p.UndoInsertsExplained:
		return reason{codeUnidentified, "it may be among the rows that an earlier undo has restored"}.text()
	case state == rowlife.Pending && p.isDuplicated() && p.row.Duplicate.Changed:
		return onceEqualRowReason.text()
	case state == rowlife.Pending && p.isDuplicated():
		return equalRowReason.text()
	case state == rowlife.Pending && p.hasUnmarkedUpdate():
		return updatedReason.text()
	case state == rowlife.Pending:
		return p.migrationRefusal()
	// The row is in conflict in all other states. These cases only choose the reason.
	case p.row.Fate == rowtrace.RowRenumbered:
		return misfitReason("a later rewrite has changed the keys of the table").text()
	case state == rowlife.Unidentified:
		return unidentifiedReason.text()
	case state == rowlife.StoredAgain:
		return restatedReason.text()
	case state == rowlife.ReliedOn:
		return reliedOnReason.text()
	case state == rowlife.ReplacementGone:
		return replacedReason.text()
	}
	return p.goneReason().text()
}

// hasUnmarkedUpdate reports whether the undo would delete a row that another transaction has updated, although no
// column has a mark of that, for example because the updated one was dropped. The update's author may want the row.
func (p *projection) hasUnmarkedUpdate() bool {
	if p.row.Action != plan.Delete || p.row.Writer == 0 {
		return false
	}
	return !slices.ContainsFunc(p.marks, func(mark byte) bool { return mark&plan.MarkUnrevertible != 0 })
}

// writer returns the other transaction that is to blame for the row, or 0.
func (p *projection) writer() pg.TransactionID {
	if p.row.State == rowlife.Pending && p.isDuplicated() {
		return p.row.Duplicate.Inserter
	}
	return p.row.Writer
}

// appendLine appends the current row as a line of COPY text, in the order of stagingColumns: n, action, selected, the
// expected xmin, writer, the period of the old values, the place, the refusal, a bit string for each kind of mark, the
// old values and the new values. The values of a wide table are packed into arrays.
func (p *projection) appendLine(line []byte) []byte {
	selected := byte('0')
	if p.row.Selected {
		selected = '1'
	}
	line = strconv.AppendInt(line, p.n, 10)
	line = append(line, '\t', byte(p.row.Action), '\t', selected)
	for _, n := range [...]int64{int64(p.expectedXmin()), int64(p.writer()), p.row.ValidFrom, p.row.ValidUntil} {
		line = strconv.AppendInt(append(line, '\t'), n, 10)
	}
	var place []byte // it tells equal rows without a key apart
	if !p.hasKey() {
		place = fmt.Appendf(nil, "(%d,%d)", p.row.TID.Block, p.row.TID.Item)
	}
	line = appendField(appendField(line, place), p.refusal())
	for _, bit := range [...]byte{plan.MarkDiffers, plan.MarkWritten, plan.MarkUnrevertible, plan.MarkEdited} {
		line = append(line, '\t')
		if bit != plan.MarkDiffers && !slices.ContainsFunc(p.marks, func(mark byte) bool { return mark&bit != 0 }) {
			line = append(line, `\N`...)
			continue
		}
		for _, mark := range p.marks {
			line = append(line, '0'+min(mark&bit, 1))
		}
	}
	for _, values := range [...][][]byte{p.olds, p.news} {
		if p.dest.packed() {
			for group := range slices.Chunk(values, packedWidth) {
				line = appendField(line, sqlscript.ArrayText(group))
			}
			continue
		}
		for _, value := range values {
			line = appendField(line, value)
		}
	}
	return append(line, '\n')
}

// appendField appends a tab and a value, escaped for COPY. It can go byte by byte, since no server encoding has ASCII
// bytes inside of other characters.
func appendField(line, value []byte) []byte {
	line = append(line, '\t')
	if value == nil {
		return append(line, `\N`...)
	}
	const special = "\\\t\n\r\x1a"
	for {
		i := bytes.IndexAny(value, special)
		if i < 0 {
			return append(line, value...)
		}
		line = append(append(line, value[:i]...), '\\')
		switch value[i] {
		case '\t':
			line = append(line, 't')
		case '\n':
			line = append(line, 'n')
		case '\r':
			line = append(line, 'r')
		case '\x1a': // ends a text file on Windows
			line = append(line, "032"...)
		default:
			line = append(line, '\\')
		}
		value = value[i+1:]
	}
}

// expectedXmin returns the xmin of the row's version at the end of the history. A deleted row has none, unless it is back.
func (p *projection) expectedXmin() pg.TransactionID {
	if p.row.Action == plan.Insert && p.row.Fate != rowtrace.RowBack {
		return 0
	}
	return p.row.Xmin
}
