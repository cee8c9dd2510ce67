// Package undo reverts committed transactions and keeps later work. See docs/internals/undo.md.
//
// Read makes a Plan: the objects to restore and the net change of each row. From that and the destination's definitions,
// Prepare generates one SQL program, which a rehearsal, a script and a live database all run as one transaction.
package undo

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/schema/sequences"
	"everpage/cmd/rows/undo/undoguard"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// Options say which rows are undone, and what becomes of conflicts.
type Options struct {
	Tables        []pgcatalog.RelName // empty for all
	Where         string              // a condition on a row before or after the transactions, in UTF-8
	Related       bool                // add the rows that depend on the selected ones, and the parents that they need
	Merge         bool                // in rows that were updated since, revert the columns that no other transaction wrote
	AddBack       []string            // TABLE.COLUMN of counters, to which a merge adds the difference back
	SkipConflicts bool                // leave rows in conflict alone, instead of failing
	TrustKeys     bool                // where the history cannot tell, a row is the one that had its key
	SettingsOf    string              // the role under whose settings values are computed; empty for the connecting one
	Limit         int                 // how many conflicts and merged rows a report lists; negative for all
	Examples      int                 // unless 0, how many of those it lists for one table and reason

	RevertDefinitions bool // revert objects.Difference.Redefined
	EmptyNewTables    bool // also delete the rows that were inserted into the tables that the transactions created

	Bin      string                  // where pg_dump is looked for first
	Forked   bool                    // the destination left the lineage at Outline.Now
	Stale    string                  // why the history may lack the destination's later work, and where it ends; empty if it is current
	Wait     time.Duration           // how long Apply waits for the cluster to receive a commit of the server
	Progress func(done, total int64) // of the pages to read; may be nil
}

// Plan is all that the history contributes to an undo. Its rows are in a temporary file. The caller closes it.
type Plan struct {
	*Outline
	Options

	database    string             // its name at the time of the transactions
	databaseOID pg.Oid             // 0 if nothing is selected
	selected    map[tableID]string // the names of Options.Tables and their descendants; nil for all tables
	guard       *undoguard.Guard
	history     *history
	objects     *restoration
	batches     []*batch
	reloads     map[pg.Oid]*reload // nil without EmptyNewTables
	masked      map[pg.Oid]bool    // the tables in which a selected transaction's xmin may hide a write of another since the first
	atStart     *snapshot          // nil until it is needed
	atNow       *snapshot          // likewise
	properties  properties         // of a dropped database
	references  []*reference
	refreshed   []*batch // materialized views
	sequences   []sequences.State
	ranDDL      bool // other than TRUNCATE

	wrote         []rowout.Total // by the transactions, whatever is selected
	alreadyUndone int64
	leftOut       []LeftOut
	notes         []string
	unreadable    []rowout.Unreadable // tables that the transactions may have changed too
	pasts         map[databaseAt]*past
	file          *os.File
}

// Read completes an outline with the rows, unless that Rebuilds. It fails if the selected changes are not known exactly.
func Read(ctx context.Context, outline *Outline, options Options) (*Plan, error) {
	p := &Plan{Outline: outline, Options: options, pasts: map[databaseAt]*past{}}
	if err := p.read(ctx); err != nil {
		p.Close()
		return nil, err
	}
	return p, nil
}

func (o *Outline) newGuard(ctx context.Context) (*undoguard.Guard, error) {
	state, err := o.Source.Pages.State(ctx, o.Now)
	if err != nil {
		return nil, err
	}
	return undoguard.New(state, o.Set.Transactions)
}

func (p *Plan) read(ctx context.Context) (err error) {
	if p.guard, err = p.newGuard(ctx); err != nil {
		return err
	}
	if p.dropped != nil {
		if err := p.beginRefill(ctx); err != nil {
			return err
		}
	}
	if err := p.lookUpTables(ctx); err != nil {
		return err
	}
	if p.objects, err = readObjects(ctx, p); err != nil {
		return err
	}
	if p.history, err = newHistory(ctx, p); err != nil {
		return err
	}
	report, err := p.spool(ctx)
	if err != nil {
		return err
	}
	if err := p.objects.complete(ctx); err != nil {
		return err
	}
	if err := p.review(report); err != nil || p.databaseOID == 0 {
		return err
	}
	p.refreshSuccessors()
	if err := p.findUnreadable(ctx); err != nil {
		return err
	}
	former, err := p.relationsAt(ctx, p.Set.First().Start)
	if err != nil {
		return err
	}
	for _, b := range p.batches {
		if r := former[b.formerOID()]; r != nil {
			b.rescueXID, b.formerName = p.Set.First().XID, nameOf(r)
		}
	}
	if p.references, err = p.readReferences(ctx, p.Now, p.Undos); err != nil {
		return err
	}
	first := p.Set.First()
	db := p.databaseAt(p.databaseOID, first.Start)
	p.sequences, err = sequences.Read(ctx, p.Source.Pages, p.Now.Branch, db, first.First, first.Start, p.Set.Last().Start)
	return err
}

// review refuses what cannot be undone exactly, and removes the batches whose rows are not written.
func (p *Plan) review(report *rowchange.Report) error {
	p.notes = append(p.notes, report.Notes...)
	p.ranDDL = slices.ContainsFunc(report.Events, func(e rowchange.Event) bool { return e.Kind != rowchange.Truncated })
	had := func(t *rowchange.Table, kinds ...rowchange.EventKind) bool {
		return slices.ContainsFunc(report.Events, func(e rowchange.Event) bool { return e.OID == t.OID && slices.Contains(kinds, e.Kind) })
	}
	for _, u := range report.Unreadable {
		switch {
		case strings.HasPrefix(u.Table, "pg_catalog.pg_largeobject") && p.objects.large.handled:
			p.note("deleted large objects are restored if a restored row refers to them; other changes to large objects stay")
		case p.objects.lostContents(u.Table):
		case p.selectsName(u.Table):
			return p.refuseUnreadable(u.Table, u.Reason)
		default:
			p.leftOut = append(p.leftOut, LeftOut{Table: u.Table, Reason: notSelected + ", and " + u.Reason})
		}
	}
	var written []*batch
	for _, b := range p.batches {
		for _, leaf := range b.alone {
			if !had(leaf, rowchange.Dropped) {
				return fmt.Errorf("cannot undo %s in partition %s alone: rows may have moved between partitions, and would be lost or duplicated; "+
					"give --table the partitioned table %s", p.subject(), rowout.Escape(leaf.String()), rowout.Escape(b.table.String()))
			}
		}
		switch {
		case b.rows == 0, b.table.Materialized && had(b.table, rowchange.Dropped, rowchange.Created):
		case b.table.DatabaseOID != p.databaseOID, b.table.Materialized && b.selected == 0:
			p.leftOut = append(p.leftOut, b.leftOut(b.rows))
		case b.table.Materialized:
			p.refreshed = append(p.refreshed, b)
			p.note("materialized view %s is refreshed after the rows are written", b.table)
		default:
			written = append(written, b)
		}
	}
	if p.batches = written; len(p.refreshed) > 0 && p.empty() && p.alreadyUndone == 0 {
		return p.refreshed[0].refuse("%s is a materialized view, which can only be refreshed", p.refreshed[0].table)
	}
	return nil
}

// empty reports whether nothing that is selected remains to be undone.
func (p *Plan) empty() bool {
	return p.objects.empty() && !slices.ContainsFunc(p.batches, func(b *batch) bool { return b.selected > 0 })
}

// useDatabase sets the database in which the undo runs.
func (p *Plan) useDatabase(oid pg.Oid, name string) error {
	if p.dropped != nil && oid == p.dropped.OID {
		return nil
	}
	if p.databaseOID != 0 && p.databaseOID != oid {
		return fmt.Errorf("the transactions changed databases %q and %q, which one transaction cannot undo: run the command once for each database",
			p.database, name)
	}
	p.databaseOID, p.database = oid, name
	return nil
}

func (p *Plan) note(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(p.notes, text) {
		p.notes = append(p.notes, text)
	}
}

// Close removes the temporary files.
func (p *Plan) Close() error {
	if p.objects != nil {
		p.objects.close()
	}
	return p.file.Close()
}

// XIDs lists the transactions in the order of their commits.
func (o *Outline) XIDs() (xids []pg.TransactionID) {
	for _, t := range o.Set.Transactions {
		xids = append(xids, t.XID)
	}
	return xids
}

func (p *Plan) subject() string { return Describe(p.XIDs()) }

// OnClone runs fn with a session on the rows' database, in a private clone of the latest position.
func (p *Plan) OnClone(ctx context.Context, fn func(*pgconn.PgConn) error) error {
	return p.Source.Clone(ctx, p.Now, func(config *pgconn.Config) error {
		conn, err := pgconn.ConnectConfig(ctx, config)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		if p.databaseOID == 0 {
			return fn(conn)
		}
		name, err := session.Query(ctx, conn, "SELECT datname FROM pg_database WHERE oid = $1::oid", formatOID(p.databaseOID))
		if err != nil {
			return err
		}
		if len(name) == 0 {
			return fmt.Errorf("cannot undo transaction %d: database %q has been dropped since; this starts a server that has it: everpage clone create before --xid %[1]d --before",
				p.Set.First().XID, p.database)
		}
		database, err := pgconn.ConnectConfig(ctx, session.ForDatabase(config, name[0][0]))
		if err != nil {
			return err
		}
		defer database.Close(ctx)
		return fn(database)
	})
}

// Refusal is an error whose message ends with a command, to which the caller may append flags.
type Refusal struct{ error }

// refuse returns the error for a batch that cannot be undone exactly.
func (b *batch) refuse(format string, args ...any) error {
	return Refusal{fmt.Errorf("cannot undo %s: %s; this recovers the table as it was: %s",
		b.owner.subject(), fmt.Sprintf(format, args...), b.rescueCommand())}
}

// rescueCommand recovers the table as it was before the transactions.
func (b *batch) rescueCommand() string {
	name := pgcatalog.RelName{Database: b.table.Database}.String() + "." + b.formerName
	return fmt.Sprintf("everpage rescue --table %s --xid %d --before --file rescued.sql", hint.QuoteName(name), b.rescueXID)
}
