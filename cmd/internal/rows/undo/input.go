// Package undo reverts committed transactions and keeps later work.
//
// Read spools the rows that the transactions changed. From those and the tables' current definitions the package
// generates one SQL program, which a rehearsal, a script and a live database all run. The program is one transaction:
//
//  1. It copies the rows into temporary tables as text, locks the tables, and checks their definitions.
//  2. For each transaction, newest first, it locks the rows and fills a plan with those that can be reverted. The
//     others, and those that a constraint is in the way of, are conflicts.
//  3. It writes the plan with triggers off, and verifies the values and the constraints that PostgreSQL then skips.
package undo

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/rowout"
	"everpage/cmd/internal/session"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// What the undo does to a row, in the action column of the temporary tables.
const (
	insertRow = 'i'
	updateRow = 'u'
	deleteRow = 'd'
	keepRow   = 'k' // the transaction wrote the values that the row had; an older one needs to know who wrote those
)

// Input is the changed rows of some transactions, in a temporary file. The caller closes it.
type Input struct {
	source       *rowchange.Source
	now          pageapi.Position
	guard        *guard
	transactions []*rowchange.Transaction // newest first
	batches      []*batch                 // in the order of transactions
	notes        []string
	unreadable   []rowout.Unreadable // tables that the transactions may have changed too
	pasts        map[pg.LSN]*past
	file         *os.File
}

// batch is the rows that one transaction changed in one table or partition tree.
type batch struct {
	source           string // for the commands that a script suggests; empty for the default source
	transaction      *rowchange.Transaction
	table            *rowchange.Table
	leaves           map[pg.Oid]bool // the tables that held the rows
	actions          map[byte]bool
	updated          []bool // by column: an update changed it
	truncated        bool
	rows             int64
	inserts, deletes int64 // that undo it
	start, end       int64 // of its COPY data in the file
}

// Read collects the changes of transactions to the given tables, or to all. It fails if they cannot be undone exactly.
// now is the latest position of their lineage. progress is called with the number of rows so far.
func Read(ctx context.Context, source *rowchange.Source, now pageapi.Position, xids []pg.TransactionID, tables []pgcatalog.RelName,
	progress func(rows int64)) (_ *Input, err error) {
	in := &Input{source: source, now: now, pasts: map[pg.LSN]*past{}}
	if err := in.find(ctx, xids); err != nil {
		return nil, err
	}
	if in.file, err = temporaryFile(); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			in.Close()
		}
	}()

	w := bufio.NewWriterSize(in.file, 1<<16)
	var line []byte
	var size, rows int64
	tops := map[pg.TransactionID]pg.TransactionID{}
	for _, t := range in.transactions {
		for _, xid := range t.Subtransactions {
			tops[xid] = t.XID
		}
	}
	for i, t := range in.transactions {
		var b *batch
		filter := rowchange.Filter{Tables: tables, Unchanged: i < len(in.transactions)-1}
		report, err := source.Changes(ctx, t, filter, func(c rowchange.Change) (err error) {
			if root := c.Table.Root; root != nil && c.Kind != rowchange.Update && !selects(tables, root) {
				return fmt.Errorf("cannot undo transaction %d in partition %s alone: rows may have moved between partitions, and would be lost or duplicated; give --table the partitioned table %s",
					t.XID, rowout.Escape(c.Table.String()), rowout.Escape(root.String()))
			}
			if top := c.Table.Top(); b == nil || b.table.OID != top.OID || b.table.DatabaseOID != top.DatabaseOID {
				if b, err = in.newBatch(t, top, size); err != nil {
					return err
				}
			}
			line = b.appendRow(line[:0], c, cmp.Or(tops[c.OldXmin], c.OldXmin))
			size += int64(len(line))
			b.end = size
			if rows++; rows%1024 == 0 {
				progress(rows)
			}
			_, err = w.Write(line)
			return err
		})
		if err != nil {
			return nil, err
		}
		if err := in.review(t, report, len(tables) > 0); err != nil {
			return nil, err
		}
	}
	in.dropIdleBatches()
	for _, t := range in.transactions {
		if len(tables) == 0 && len(in.batches) > 0 {
			if err := in.findUnreadable(ctx, t); err != nil {
				return nil, err
			}
		}
	}
	return in, w.Flush()
}

// dropIdleBatches removes the batches that change no row, and that no older batch depends on.
func (in *Input) dropIdleBatches() {
	changed := map[pg.Oid]bool{}
	for i, b := range slices.Backward(in.batches) {
		if b.inserts+b.deletes > 0 || b.actions[updateRow] {
			changed[b.table.OID] = true
		} else if !changed[b.table.OID] {
			in.batches = slices.Delete(in.batches, i, i+1)
		}
	}
}

// refuse returns the error for a batch that cannot be undone exactly.
func (b *batch) refuse(format string, args ...any) error {
	return Refusal{fmt.Errorf("cannot undo transaction %d: %s; this recovers the table as it was: %s",
		b.transaction.XID, fmt.Sprintf(format, args...), b.rescueCommand())}
}

// Refusal is an error whose message ends with a command, to which the caller may append flags.
type Refusal struct{ error }

// refuseDrop returns the error for a transaction that dropped tables, or nil.
func refuseDrop(t *rowchange.Transaction, events []rowchange.Event) error {
	dropped := slices.DeleteFunc(slices.Clone(events), func(e rowchange.Event) bool { return e.Kind != rowchange.Dropped })
	if len(dropped) == 0 {
		return nil
	}
	e := dropped[0]
	help := "this brings it back: " + rescueCommand(t, e.Database, e.Table) + " --definition"
	if len(dropped) > 1 || slices.ContainsFunc(events, func(e rowchange.Event) bool { return e.Table == "pg_catalog.pg_namespace" }) {
		help = fmt.Sprintf(`this prints the "everpage rescue" command for all that it dropped: everpage changes --xid %d`, t.XID)
	}
	return Refusal{fmt.Errorf("cannot undo transaction %d: it dropped table %s, and DDL is not undone; %s, and %s",
		t.XID, rowout.Escape(e.Table), otherTables, help)}
}

func (b *batch) rescueCommand() string {
	return rescueCommand(b.transaction, b.table.Database, b.table.String())
}

// selects reports whether a list of --table names is empty or has the table itself.
func selects(names []pgcatalog.RelName, t *rowchange.Table) bool {
	return len(names) == 0 || slices.ContainsFunc(names, func(n pgcatalog.RelName) bool {
		return n.Relation == t.Name && cmp.Or(n.Schema, t.Schema) == t.Schema
	})
}

// Close removes the temporary file.
func (in *Input) Close() error { return in.file.Close() }

// find looks up the transactions and their cluster.
func (in *Input) find(ctx context.Context, xids []pg.TransactionID) error {
	for _, xid := range xids {
		t, err := in.source.Find(ctx, in.now.Branch, xid)
		if err != nil {
			return err
		}
		in.transactions = append(in.transactions, t)
		in.now.LSN = max(in.now.LSN, t.End)
	}
	slices.SortFunc(in.transactions, func(a, b *rowchange.Transaction) int { return cmp.Compare(b.End, a.End) })
	in.transactions = slices.CompactFunc(in.transactions, func(a, b *rowchange.Transaction) bool { return a.End == b.End })
	state, err := in.source.Pages.State(ctx, in.now)
	if err != nil {
		return err
	}
	in.guard, err = newGuard(state, in.transactions)
	return err
}

// XIDs lists the transactions in the order of their commits.
func (in *Input) XIDs() (xids []pg.TransactionID) {
	for _, t := range slices.Backward(in.transactions) {
		xids = append(xids, t.XID)
	}
	return xids
}

// OnClone runs fn with a session on the rows' database, in a private clone of the latest position.
func (in *Input) OnClone(ctx context.Context, fn func(*pgconn.PgConn) error) error {
	return in.source.Clone(ctx, in.now, func(config *pgconn.Config) error {
		conn, err := pgconn.ConnectConfig(ctx, config)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		if len(in.batches) == 0 {
			return fn(conn)
		}
		b := in.batches[0]
		name, err := session.Query(ctx, conn, "SELECT datname FROM pg_database WHERE oid = $1::oid", formatOID(b.table.DatabaseOID))
		if err != nil {
			return err
		}
		if len(name) == 0 {
			return fmt.Errorf("cannot undo transaction %d: database %q has been dropped since; this starts a server that has it: everpage clone create before --xid %[1]d --before",
				b.transaction.XID, b.table.Database)
		}
		database, err := pgconn.ConnectConfig(ctx, session.ForDatabase(config, name[0][0]))
		if err != nil {
			return err
		}
		defer database.Close(ctx)
		return fn(database)
	})
}

func (in *Input) newBatch(t *rowchange.Transaction, table *rowchange.Table, start int64) (*batch, error) {
	if len(in.batches) > 0 && in.batches[0].table.DatabaseOID != table.DatabaseOID {
		return nil, fmt.Errorf("the transactions changed databases %q and %q, which one transaction cannot undo: run the command once for each database",
			in.batches[0].table.Database, table.Database)
	}
	b := &batch{
		transaction: t, table: table, start: start,
		leaves: map[pg.Oid]bool{}, actions: map[byte]bool{}, updated: make([]bool, len(table.Columns)),
	}
	if source := in.source.Pages.Source(); source != pageapi.DefaultSource {
		b.source = source
	}
	in.batches = append(in.batches, b)
	return b, nil
}

const otherTables = "--table undoes its changes to other tables"

// review refuses a transaction that did more than change readable rows. If the user selected tables, DDL on other
// objects is left as it is.
func (in *Input) review(t *rowchange.Transaction, report *rowchange.Report, selected bool) error {
	if err := refuseDrop(t, report.Events); err != nil {
		return err
	}
	var refusal error
	for _, e := range report.Events {
		switch {
		case e.Kind == rowchange.Truncated:
			for _, b := range in.batches {
				b.truncated = b.truncated || b.transaction == t && (b.leaves[e.OID] || b.table.OID == e.OID)
			}
		case e.Kind == rowchange.Created:
			refusal = fmt.Errorf("cannot undo transaction %d: it created table %s, and DDL is not undone; %s", t.XID, rowout.Escape(e.Table), otherTables)
		case e.Kind != rowchange.OtherDDL:
			recovers := "this recovers the table as it was"
			if e.Kind == rowchange.Altered {
				recovers += " (with --column, a dropped column)"
			}
			return Refusal{fmt.Errorf("cannot undo transaction %d: it ran DDL on table %s (%s); %s, and %s: %s",
				t.XID, rowout.Escape(e.Table), e.Kind, otherTables, recovers, rescueCommand(t, e.Database, e.Table))}
		case selected:
			in.notes = append(in.notes, fmt.Sprintf("transaction %d also changed the system catalog %s, which is not undone", t.XID, e.Table))
		case refusal == nil:
			refusal = fmt.Errorf("cannot undo transaction %d: it changed the system catalog %s, and DDL is not undone; "+
				"--table undoes its changes to the rows of a table, and \"everpage rescue\" recovers a table as it was", t.XID, e.Table)
		}
	}
	if len(report.Unreadable) > 0 && refusal == nil {
		u := report.Unreadable[0]
		return fmt.Errorf("cannot undo transaction %d: its changes to table %s are not known (%s); %s", t.XID, rowout.Escape(u.Table), u.Reason, otherTables)
	}
	in.notes = append(in.notes, report.Notes...)
	return refusal
}

// appendRow appends a change as a line of COPY text, with the columns that step.stagingColumns declares. prior is the
// transaction that wrote the old version.
func (b *batch) appendRow(line []byte, c rowchange.Change, prior pg.TransactionID) []byte {
	action := byte(updateRow)
	switch c.Kind {
	case rowchange.Insert:
		action = deleteRow
		b.deletes++
	case rowchange.Delete:
		action = insertRow
		b.inserts++
	case rowchange.Update:
		if slices.EqualFunc(c.Old, c.New, rowout.Equal) {
			action = keepRow
		}
	}
	b.rows++
	b.actions[action], b.leaves[c.Table.OID] = true, true
	if c.Moved != nil {
		b.leaves[c.Moved.OID] = true
	}

	line = append(strconv.AppendInt(line, b.rows, 10), '\t', action, '\t')
	for _, n := range [...]uint64{uint64(c.Table.OID), uint64(c.NewTID.Block)<<16 | uint64(c.NewTID.Item), uint64(prior)} {
		line = append(strconv.AppendUint(line, n, 10), '\t')
	}
	mask := len(line)
	for i := range b.table.Columns {
		bit := byte('0')
		if action == insertRow || action == updateRow && !rowout.Equal(c.Old[i], c.New[i]) {
			bit = '1'
			b.updated[i] = b.updated[i] || action == updateRow
		}
		line = append(line, bit)
	}
	for i := range b.table.Columns {
		var before, after []byte
		if line[mask+i] == '1' {
			before = c.Old[i]
		}
		if action != insertRow {
			after = c.New[i]
		}
		line = appendField(appendField(line, before), after)
	}
	return append(line, '\n')
}

// appendField appends a tab and a value. No server encoding has ASCII bytes inside of other characters.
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
