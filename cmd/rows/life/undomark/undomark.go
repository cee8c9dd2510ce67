// Package undomark writes and reads the logical message by which an undo names the transactions that it reverts.
//
// Any role can emit such a message, so a mark is only a claim. It is good for a label; package undo compares it with the
// rows that its transaction wrote. See docs/internals/rows.md.
//
// An undo can be undone too. Here the mark of 740 is no longer Standing, so 731 does not count as undone:
//
//	731  DELETE FROM orders
//	740  undo of 731, with the message "whole 731"
//	745  undo of 740, with the message "whole 740"
//
// The nodes store these messages with their notes on notable transactions, so finding them reads no WAL.
package undomark

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// maxContent is the size up to which nodes store the message.
const maxContent = 1 << 20

const tablesPrefix = "tables="

// Permitted is an SQL condition: the current role may emit the message. PostgreSQL 17 added a fourth parameter.
const Permitted = `pg_catalog.has_function_privilege(coalesce(
    pg_catalog.to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, pg_catalog.text, pg_catalog.text, boolean)'),
    pg_catalog.to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, pg_catalog.text, pg_catalog.text)')), 'EXECUTE')`

// Emit returns an SQL expression that marks the current transaction as the undo of others. whole is an SQL condition:
// none of their changes remains. ok is false if the transactions are too many for a mark.
//
// The content is "whole" or "part", the lowest xid, and the increments to the others: "whole 731+1+4". Unless there are
// no tables, it ends with their OIDs: "tables=16384,16390".
func Emit(xids []pg.TransactionID, tables []pg.Oid, whole string) (sql string, ok bool) {
	var list []byte
	var previous pg.TransactionID
	for _, xid := range slices.Sorted(slices.Values(xids)) {
		list, previous = fmt.Appendf(list, "+%d", xid-previous), xid
	}
	separator := " " + tablesPrefix
	for _, table := range tables {
		list = fmt.Appendf(list, "%s%d", separator, table)
		separator = ","
	}
	return fmt.Sprintf("pg_catalog.pg_logical_emit_message(true, '%s', pg_catalog.concat(CASE WHEN %s THEN 'whole' ELSE 'part' END, ' %s'))",
		pageapi.UndoPrefix, whole, list[1:]), len("whole")+len(list) <= maxContent
}

// Mark is a committed transaction that claims to be an undo.
type Mark struct {
	XID        pg.TransactionID
	Start, End pg.LSN             // of its commit record
	Undoes     []pg.TransactionID // top-level transactions, ascending
	Tables     []pg.Oid           // those in which it had changes to revert; nil if it does not say
	Whole      bool               // none of their changes remained, and no part of this undo has been undone
	Standing   bool               // it has not been undone as a whole

	Inserted map[pg.RelFileLocator]int64 // the number of tuples that it inserted into each file; nil if that is not known
}

// Covers reports whether the mark names a top-level transaction.
func (m *Mark) Covers(xid pg.TransactionID) bool {
	_, ok := slices.BinarySearch(m.Undoes, xid)
	return ok
}

// Concerns reports whether the undo may have had changes to revert in a table.
func (m *Mark) Concerns(table pg.Oid) bool {
	return m.Tables == nil || slices.Contains(m.Tables, table)
}

// Includes reports whether the mark covers all of some transactions, and concerns all of some tables.
func (m *Mark) Includes(xids []pg.TransactionID, tables []pg.Oid) bool {
	return !slices.ContainsFunc(xids, func(xid pg.TransactionID) bool { return !m.Covers(xid) }) &&
		!slices.ContainsFunc(tables, func(table pg.Oid) bool { return !m.Concerns(table) })
}

// parseTables returns nil unless a word is a list of tables.
func parseTables(word string) (tables []pg.Oid) {
	list, ok := strings.CutPrefix(word, tablesPrefix)
	if !ok {
		return nil
	}
	for field := range strings.SplitSeq(list, ",") {
		oid, err := strconv.ParseUint(field, 10, 32)
		if err != nil {
			return nil
		}
		tables = append(tables, pg.Oid(oid))
	}
	return tables
}

// parse reads the content that Emit wrote, and reports whether it is well formed. It ignores further words, which later
// releases may add.
func (m *Mark) parse(content string) bool {
	words := strings.Fields(content)
	if len(words) < 2 || (words[0] != "whole" && words[0] != "part") {
		return false
	}
	var xid uint64
	for field := range strings.SplitSeq(words[1], "+") {
		increment, err := strconv.ParseUint(field, 10, 32)
		if xid += increment; err != nil || increment == 0 || xid > math.MaxUint32 {
			return false
		}
		m.Undoes = append(m.Undoes, pg.TransactionID(xid))
	}
	if len(words) > 2 {
		m.Tables = parseTables(words[2])
	}
	m.Whole = words[0] == "whole"
	return !m.Covers(m.XID)
}

// Marks is the marks in a range of a lineage.
type Marks struct {
	All []*Mark // in commit order
}

// Read returns the marks that commit in (after, now.LSN]. It misses those in the gaps of pageapi.Client.Writes.
func Read(ctx context.Context, pages *pageapi.Client, now pageapi.Position, after pg.LSN) (*Marks, error) {
	if after >= now.LSN {
		return &Marks{}, nil
	}
	const minRows = math.MaxInt64 // transactions with a mark are listed whatever their size
	notable, err := pages.Notable(ctx, now, after, minRows)
	if pageapi.CodeOf(err) == pageapi.Invalid { // the node takes no notes
		return &Marks{}, nil
	} else if err != nil {
		return nil, err
	}
	return From(notable), nil
}

// From returns the marks among notable transactions. It ignores malformed ones.
func From(notable *pageapi.Notable) *Marks {
	marks := &Marks{}
	for _, t := range notable.Transactions {
		for _, message := range t.Messages {
			m := &Mark{XID: t.XID, Start: t.Start, End: t.End}
			if message.Prefix == pageapi.UndoPrefix && !message.Truncated && m.parse(string(message.Content)) {
				m.Inserted = insertedBy(t)
				marks.All = append(marks.All, m)
				break
			}
		}
	}
	// Whether an undo stands depends on the later ones, so those are judged first.
	for _, m := range slices.Backward(marks.All) {
		by, whole := marks.UndoneBy(m.XID, m.End)
		m.Standing, m.Whole = !whole, m.Whole && len(by) == 0
	}
	return marks
}

// insertedBy returns Mark.Inserted. A Partial note may lack writes of its transaction.
func insertedBy(t pageapi.NotableTransaction) map[pg.RelFileLocator]int64 {
	if t.Partial {
		return nil
	}
	counts := map[pg.RelFileLocator]int64{}
	for _, f := range t.Files {
		counts[f.File] += f.Inserted
	}
	return counts
}

// Without returns the marks of all but some transactions.
func (s *Marks) Without(excluded func(pg.TransactionID) bool) *Marks {
	return &Marks{All: slices.DeleteFunc(slices.Clone(s.All), func(m *Mark) bool { return excluded(m.XID) })}
}

// Label relates a transaction to the undos.
type Label struct {
	Undo     *Mark   // its own mark, or nil
	UndoneBy []*Mark // the later ones that name it, in commit order
}

// IsUndo reports whether the transaction is an undo itself.
func (l Label) IsUndo() bool { return l.Undo != nil }

// Equal reports whether all undos treat two transactions alike.
func (l Label) Equal(other Label) bool {
	return l.Undo == other.Undo && slices.Equal(l.UndoneBy, other.UndoneBy)
}

// Label relates a commit to the marks. s may be nil.
func (s *Marks) Label(commit mvcc.Commit) (l Label) {
	if s == nil {
		return l
	}
	for _, m := range s.All {
		if m.End == commit.End {
			l.Undo = m
		} else if m.End > commit.End && m.Covers(commit.XID) {
			l.UndoneBy = append(l.UndoneBy, m)
		}
	}
	return l
}

// WithoutTakenBack returns a label without the later undos that were taken back. s may be nil.
func (s *Marks) WithoutTakenBack(l Label) Label {
	l.UndoneBy = slices.DeleteFunc(slices.Clone(l.UndoneBy), s.takenBack)
	return l
}

// takenBack reports whether one of the marks has undone an undo as a whole. Unlike Mark.Standing, it disregards the marks
// that Without has removed.
func (s *Marks) takenBack(undo *Mark) bool {
	_, whole := s.UndoneBy(undo.XID, undo.End)
	return whole
}

// CancelsOut reports whether a transaction is an undo that was taken back, or one that has only taken back other undos.
func (s *Marks) CancelsOut(xid pg.TransactionID) bool {
	m := s.Of(xid)
	if m == nil {
		return false
	}
	isNoUndo := func(undone pg.TransactionID) bool { return s.Of(undone) == nil }
	onlyTakesBack := m.Whole && !slices.ContainsFunc(m.Undoes, isNoUndo)
	return onlyTakesBack || s.takenBack(m)
}

// Of returns the mark of a top-level transaction, or nil.
func (s *Marks) Of(xid pg.TransactionID) *Mark {
	if i := slices.IndexFunc(s.All, func(m *Mark) bool { return m.XID == xid }); i >= 0 {
		return s.All[i]
	}
	return nil
}

// UndoneBy returns the standing undos of the transaction whose commit record ends at an LSN, and whether they claim
// that none of its changes remains.
func (s *Marks) UndoneBy(xid pg.TransactionID, end pg.LSN) (undos []pg.TransactionID, whole bool) {
	for _, m := range s.All {
		if m.Standing && m.End > end && m.Covers(xid) {
			undos, whole = append(undos, m.XID), whole || m.Whole
		}
	}
	return undos, whole
}
