package undo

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

// conflict is a row that later work affects.
type conflict struct {
	Table  string           `json:"table"`
	Key    rowout.Object    `json:"key"` // the whole row, if the table has no key
	Reason string           `json:"reason"`
	Code   reasonCode       `json:"code"`
	XID    pg.TransactionID `json:"xid,omitempty"` // of the later transaction, if it is known

	omitted int64 // the rows with the same table and reason that follow it, beyond Options.Examples
}

// list is a sequence of conflicts in a temporary file. The zero value is empty.
type list struct {
	file   *os.File
	w      *bufio.Writer
	length int

	// What NameTransactions looks up and what it finds. It has at most maxSearches of each.
	xids    []pg.TransactionID
	parents map[pg.TransactionID]pg.TransactionID
}

func (l *list) add(c conflict) (err error) {
	if l.file == nil {
		if l.file, err = spoolfile.Create(); err != nil {
			return err
		}
		l.w = bufio.NewWriterSize(l.file, 1<<16)
	}
	if c.XID != 0 && len(l.xids) < maxSearches && !slices.Contains(l.xids, c.XID) {
		l.xids = append(l.xids, c.XID)
	}
	fields := [][]byte{[]byte(c.Table), []byte(c.Reason), strconv.AppendUint(nil, uint64(c.XID), 10), []byte(c.Code), strconv.AppendInt(nil, c.omitted, 10)}
	for i, name := range c.Key.Names {
		fields = append(fields, []byte(name), c.Key.Values[i])
	}
	l.length++
	_, err = l.w.Write(spoolfile.AppendRecord(l.w.AvailableBuffer(), fields))
	return err
}

// flush must precede each.
func (l *list) flush() error {
	if l.file == nil {
		return nil
	}
	return l.w.Flush()
}

func (l *list) each(fn func(conflict) error) error {
	in := bufio.NewReaderSize(io.NewSectionReader(l.file, 0, math.MaxInt64), 1<<16)
	for range l.length {
		fields, err := spoolfile.ReadRecord(in, nil)
		if err != nil {
			return err
		}
		c := conflict{Table: string(fields[0]), Reason: string(fields[1]), XID: pg.TransactionID(integer(fields[2])), Code: reasonCode(fields[3])}
		c.omitted = int64(integer(fields[4]))
		for pair := range slices.Chunk(fields[5:], 2) {
			c.Key.Names, c.Key.Values = append(c.Key.Names, string(pair[0])), append(c.Key.Values, pair[1])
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

// integer parses a number that the server or this package has printed.
func integer(text []byte) uint64 {
	n, _ := strconv.ParseUint(string(text), 10, 64)
	return n
}

func (l *list) close() {
	if l.file != nil {
		l.file.Close()
	}
}
