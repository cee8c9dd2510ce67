package report

import (
	"bufio"
	"io"
	"math"
	"os"
	"slices"
	"strconv"

	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/spoolfile"
	"everpage/wal/pg"
)

// This file keeps the rows that a report lists. They may be millions, so they are in a temporary file.

// Conflict is a row that later work affects. It describes a merged row as well as one in conflict.
type Conflict struct {
	Table  string           `json:"table"`
	Key    rowout.Object    `json:"key"` // the whole row, if the table has no key
	Reason string           `json:"reason"`
	Code   string           `json:"code"`          // classifies Reason for programs, such as "updated" or "duplicate"
	XID    pg.TransactionID `json:"xid,omitempty"` // of the later transaction, if it is known

	// Omitted counts the further rows with this table and reason that are not listed, because of apply.Options.Examples.
	Omitted int64 `json:"-"`
}

// List is a sequence of conflicts in a temporary file. The zero value is empty.
type List struct {
	file   *os.File
	w      *bufio.Writer
	length int

	// A row may name a subtransaction, since that is what its xmin has. xids are the first maxSearches distinct IDs in
	// the file, and parents has their top-level transactions once NameTransactions has run.
	xids    []pg.TransactionID
	parents map[pg.TransactionID]pg.TransactionID
}

// The fields of a row in the file.
const (
	tableField = iota
	reasonField
	codeField
	xidField
	omittedField
	keyField // from here on, the name and the value of each column
)

// Add appends a row.
func (l *List) Add(c Conflict) (err error) {
	if l.file == nil {
		if l.file, err = spoolfile.Create(); err != nil {
			return err
		}
		l.w = bufio.NewWriterSize(l.file, 1<<16)
	}
	if c.XID != 0 && len(l.xids) < maxSearches && !slices.Contains(l.xids, c.XID) {
		l.xids = append(l.xids, c.XID)
	}
	fields := [][]byte{
		tableField:   []byte(c.Table),
		reasonField:  []byte(c.Reason),
		codeField:    []byte(c.Code),
		xidField:     strconv.AppendUint(nil, uint64(c.XID), 10),
		omittedField: strconv.AppendInt(nil, c.Omitted, 10),
	}
	for i, name := range c.Key.Names {
		fields = append(fields, []byte(name), c.Key.Values[i])
	}
	l.length++
	_, err = l.w.Write(spoolfile.AppendRecord(l.w.AvailableBuffer(), fields))
	return err
}

// Flush must follow the last Add.
func (l *List) Flush() error {
	if l.file == nil {
		return nil
	}
	return l.w.Flush()
}

// each passes on the rows in their order, with the transactions that NameTransactions has found.
func (l *List) each(fn func(Conflict) error) error {
	in := bufio.NewReaderSize(io.NewSectionReader(l.file, 0, math.MaxInt64), 1<<16)
	for range l.length {
		fields, err := spoolfile.ReadRecord(in, nil)
		if err != nil {
			return err
		}
		c := Conflict{
			Table:   string(fields[tableField]),
			Reason:  string(fields[reasonField]),
			Code:    string(fields[codeField]),
			XID:     pg.TransactionID(integer(fields[xidField])),
			Omitted: int64(integer(fields[omittedField])),
		}
		for pair := range slices.Chunk(fields[keyField:], 2) {
			c.Key.Names = append(c.Key.Names, string(pair[0]))
			c.Key.Values = append(c.Key.Values, pair[1])
		}
		if xid, ok := l.parents[c.XID]; ok {
			c.XID = xid
		}
		if err := fn(c); err != nil {
			return err
		}
	}
	return nil
}

func (l *List) close() {
	if l.file != nil {
		l.file.Close()
	}
}

// maxSearches bounds the searches of the history for one list. A search reads some dozens of pages.
const maxSearches = 100

// Len returns the number of rows in the list.
func (l *List) Len() int { return l.length }

// NameTransactions makes the lists show top-level transactions in place of subtransactions. parent searches the history
// for the transaction of an ID. The files stay as they are; IDs are translated when they are read.
func (r *Report) NameTransactions(parent func(pg.TransactionID) (pg.TransactionID, error)) error {
	parents := map[pg.TransactionID]pg.TransactionID{0: 0}
	for _, l := range []*List{&r.Conflicts, &r.Merged} {
		l.parents = parents
		for _, xid := range l.xids {
			if _, ok := parents[xid]; ok {
				continue
			}
			top, err := parent(xid)
			if err != nil {
				return err
			}
			parents[xid] = top
		}
	}
	return nil
}

// integer parses a number that Add has printed.
func integer(text []byte) uint64 {
	n, _ := strconv.ParseUint(string(text), 10, 64)
	return n
}
