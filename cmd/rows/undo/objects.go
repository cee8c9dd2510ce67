package undo

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/rescue"
	"everpage/cmd/rows/schema/objects"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// restoration is the part of a plan that concerns objects. See docs/internals/objects.md.
type restoration struct {
	plan     *Plan
	now      objects.Snapshot // nil without DDL
	recovery *rescue.Recovery // nil if nothing was destroyed, and no access has to be checked
	tables   map[*rowchange.Table]*observed
	reverted []objects.Redefinition
	traits   traits
	large    largeObjects
	diverged []LeftOut // the published tables that the undo cannot repair on subscribers

	// For the destination of the last Prepare:
	schedule rescue.Schedule
	retyped  []*retyping
}

// observed is what the changes of a table or partition tree tell about objects.
type observed struct {
	created   bool
	records   objects.RecordKind
	kept      int64
	retypings map[string]*retyping // by the name of the column
}

func readObjects(ctx context.Context, p *Plan) (_ *restoration, err error) {
	o, d := &restoration{plan: p, tables: map[*rowchange.Table]*observed{}}, p.Objects
	o.large.referred = map[pg.Oid]bool{}
	if d.DatabaseOID == 0 {
		return o, nil
	}
	if names, err := p.namesAt(ctx, p.Now.LSN); err != nil {
		return nil, err
	} else if names.Databases()[d.DatabaseOID] != "" { // or else OnClone refuses
		if o.now, err = objects.Read(ctx, p.catalogs(), p.Now.LSN, d.DatabaseOID); err != nil {
			return nil, err
		}
	}
	if p.RevertDefinitions {
		o.reverted = d.Revertible(p.EmptyNewTables)
	}
	if !o.restores() {
		return o, nil
	} else if err := p.useDatabase(d.DatabaseOID, d.Database); err != nil {
		return nil, err
	}
	return o, o.recover(ctx)
}

func (o *restoration) restores() bool { return o.plan.Objects.Restores() || len(o.reverted) > 0 }

// recover sets o.recovery.
func (o *restoration) recover(ctx context.Context) (err error) {
	p, d := o.plan, o.plan.Objects
	loss := rescue.Loss{Difference: d, Now: o.now, Reverted: o.reverted, Related: p.Related, SomeRows: p.Where != ""}
	for id := range p.selected {
		loss.Tables = append(loss.Tables, id.oid)
	}
	former := p.databaseAt(d.DatabaseOID, d.DDL[0].Start)
	if loss.Then, err = objects.Read(ctx, p.catalogs(), d.DDL[0].Start, former); err != nil {
		return err
	}
	if loss.LastValues, err = d.LastValues(ctx, p.catalogs(), former); err != nil {
		return err
	}
	err = p.onCloneAt(ctx, d.DDL[0].Start, func(conn *pgconn.PgConn, config *pgconn.Config, major pg.Major) error {
		if !o.restores() {
			o.recovery, err = rescue.RecoverAccess(ctx, conn, config.User, loss)
			return err
		}
		if o.traits, err = p.readLostTraits(ctx, conn); err != nil {
			return err
		}
		dumper, err := rescue.NewDumper(ctx, p.Bin, int(major), config, config.Database)
		if err == nil {
			o.recovery, err = rescue.Recover(ctx, conn, dumper, loss)
		}
		return err
	})
	if err != nil || len(o.reverted) == 0 {
		return err
	}
	return p.onCloneAt(ctx, p.Now.LSN, func(conn *pgconn.PgConn, _ *pgconn.Config, _ pg.Major) error {
		return o.recovery.GuardReversions(ctx, conn)
	})
}

// onCloneAt runs fn with a session on the plan's database, in a private clone.
func (p *Plan) onCloneAt(ctx context.Context, at pg.LSN, fn func(*pgconn.PgConn, *pgconn.Config, pg.Major) error) error {
	cluster, err := p.catalogs().Cluster(ctx, at)
	if err != nil {
		return err
	}
	return p.Source.Clone(ctx, pageapi.Position{Branch: p.Now.Branch, LSN: at}, func(config *pgconn.Config) error {
		config = config.Copy()
		config.Database, config.RuntimeParams = p.database, session.Params(cluster.Major)
		config.RuntimeParams["jit"] = "off"
		conn, err := pgconn.ConnectConfig(ctx, config)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		return fn(conn, config, cluster.Major)
	})
}

// keeps sees every change, and reports whether it stays.
func (o *restoration) keeps(c *rowchange.Change) bool {
	top := c.Table.Top()
	t := o.tables[top]
	if t == nil {
		t = &observed{retypings: map[string]*retyping{}, created: slices.ContainsFunc(o.plan.Objects.Created, func(created *objects.Object) bool {
			return created.ID == objects.ID{Class: objects.Relations, OID: top.OID}
		})}
		o.tables[top] = t
		t.records = o.recordsIn(top)
	}
	loaded := t.created && c.Kind == rowchange.Insert && !o.plan.EmptyNewTables
	if loaded || (t.records != objects.NoRecords && c.Kind != rowchange.Delete && !c.Unwritten) {
		t.kept++
		return true
	}
	if c.Kind != rowchange.Insert && (o.plan.Related || o.plan.selectsTable(c.Table)) {
		for i := range c.Table.Columns {
			column, old := &c.Table.Columns[i], c.Old[i]
			if old != nil && column.OldType != "" && !rowout.Equal(old, element(c.New, i)) {
				t.sample(top, column, old)
			}
			for n := 0; n < len(c.Steps) && mayHoldOIDs(column); n++ {
				if old := element(c.Steps[n].Old, i); c.Steps[n].Selected && !rowout.Equal(old, element(c.New, i)) {
					o.large.refer(old)
				}
			}
		}
	}
	return false
}

// recordsIn returns NoRecords also for a table that the user has named.
func (o *restoration) recordsIn(top *rowchange.Table) objects.RecordKind {
	if o.plan.selected != nil && o.plan.selectsTable(top) {
		return objects.NoRecords
	}
	return objects.RecordsIn(top)
}

// complete follows the last change.
func (o *restoration) complete(ctx context.Context) error {
	if o.recovery != nil { // a dropped table returns under its first name to its first schema, whatever that is called now
		renamed := map[string]string{}
		for id, then := range o.recovery.Then {
			if then.Kind == "schema" && o.now[id] != nil {
				renamed[then.Name] = o.now[id].Name
			}
		}
		for _, b := range o.plan.batches {
			for _, t := range append(slices.Collect(maps.Values(b.leaves)), b.table) {
				if id := (objects.ID{Class: objects.Relations, OID: t.OID}); o.now[id] == nil && o.recovery.Then[id] != nil {
					then := o.recovery.Then[id]
					t.Schema, t.Name = cmp.Or(renamed[then.Schema], then.Schema), then.Name
				}
			}
		}
	}
	opened := slices.ContainsFunc(o.writtenTables(), func(oid pg.Oid) bool { return o.plan.Objects.Opened[oid] })
	if opened && o.recovery == nil && o.plan.databaseOID == o.plan.Objects.DatabaseOID {
		if err := o.recover(ctx); err != nil {
			return err
		}
	}
	if err := o.findDiverged(ctx); err != nil {
		return err
	}
	return o.large.read(ctx, o.plan)
}

func (o *restoration) empty() bool { return o.recovery == nil }

// lostContents reports whether a table is one that the transactions dropped, and whose rows are reported as lost
// or need not be read.
func (o *restoration) lostContents(table string) bool {
	return slices.ContainsFunc(o.plan.Objects.Destroyed, func(d *objects.Object) bool {
		return (d.Label == "table "+table && d.Irrecoverable == objects.Unlogged) || d.Label == "foreign table "+table ||
			d.Label == "materialized view "+table
	})
}

// prepare returns the PL/pgSQL statements that run before and after the rows are written.
func (o *restoration) prepare(ctx context.Context, conn *pgconn.PgConn) (before, after string, err error) {
	p := o.plan
	if err := o.keepRefilledRecords(ctx, conn); err != nil {
		return "", "", err
	}
	if o.recovery != nil {
		if p.undoneAsAWhole() { // what is missing again has been dropped since
			o.recovery.KeepOnlyReversions()
		}
		s, err := o.recovery.Schedule(ctx, conn, o.writtenTables())
		if err != nil {
			return "", "", err
		}
		o.schedule, before, after = *s, s.Before, s.After
	}
	if lost := o.irrecoverable(); len(lost) > 0 && !p.SkipConflicts {
		var list []string
		for _, l := range lost {
			list = append(list, l.Object+" ("+l.Reason+")")
		}
		return "", "", Refusal{fmt.Errorf("cannot undo %s: these cannot be restored: %s; --skip-conflicts restores the rest, and this starts a server as it was: "+
			"everpage clone create before --xid %d --before", p.subject(), abridge(list), p.Set.First().XID)}
	}
	if before != "" && p.SkipConflicts {
		after += fmt.Sprintf(announceFailures, "WARNING", "these objects are not restored", "Restore them yourself.")
	} else if before != "" {
		check := fmt.Sprintf(announceFailures, "EXCEPTION", "these objects cannot be restored",
			"Remove the cause, or run the same command with --skip-conflicts to restore the rest.")
		before, after = before+check, after+check
	}
	if o.large.statements != nil {
		after += o.large.statements.Restore + ";\n"
	}
	retype, err := o.restoreTypes(ctx, conn)
	return retype + before, after, err
}

// undoneAsAWhole reports whether an earlier undo claims to have left nothing out, and the rows bear that out.
func (p *Plan) undoneAsAWhole() bool {
	_, whole := p.Undos.UndoneBy(p.Set.First().XID, p.Set.First().End)
	return whole && p.alreadyUndone > 0 && !slices.ContainsFunc(p.batches, func(b *batch) bool { return b.rows > 0 })
}

// mayWrite reports whether the undo may write rows of a batch.
func (o *restoration) mayWrite(b *batch) bool {
	return b.selected > 0 || (o.plan.Related && b.rows > 0)
}

// writtenTables returns the tables and partitions whose rows may return, by their OIDs at the time.
func (o *restoration) writtenTables() (oids []pg.Oid) {
	for _, b := range o.plan.batches {
		if o.mayWrite(b) && (b.has(insertRow) || b.has(updateRow)) {
			oids = append(oids, b.table.OID)
			oids = slices.AppendSeq(oids, maps.Keys(b.leaves))
		}
	}
	return oids
}

// lockAdvice says what to do if the server's lock table is too small for the undo.
func (o *restoration) lockAdvice() string {
	const perTable, perObject = 40, 2 // generous; a table's share is for its temporary tables
	locks := perTable*len(o.plan.batches) + perObject*len(o.plan.Objects.Destroyed)
	return fmt.Sprintf("The undo needs up to %d locks. Raise max_locks_per_transaction by that number divided by max_connections, and restart the server.", locks)
}

// keepRefilledRecords takes the deleted records out of the plan where a migration tool has replaced them.
func (o *restoration) keepRefilledRecords(ctx context.Context, conn *pgconn.PgConn) (err error) {
	o.plan.batches = slices.DeleteFunc(o.plan.batches, func(b *batch) bool {
		t := o.tables[b.table]
		if t.records == objects.NoRecords || err != nil {
			return false
		}
		var now *table
		if now, err = describe(ctx, conn, b); err != nil || now.oid == "" || t.records == objects.RecordsHistory && now.oid == formatOID(b.table.OID) {
			return false
		}
		var rows [][]string
		rows, err = session.Query(ctx, conn, "SELECT FROM "+now.from+" LIMIT 1")
		t.kept += int64(len(rows))
		return len(rows) > 0
	})
	return err
}

// announceFailures takes a level, a message and a hint.
const announceFailures = `IF EXISTS (TABLE ` + rescue.Failures + `) THEN
    RAISE %s USING MESSAGE = '%s', HINT = '%s',
        DETAIL = (SELECT string_agg(object || ': ' || reason, E'\n') FROM (TABLE ` + rescue.Failures + ` LIMIT 20) f);
END IF;
`

func (o *restoration) irrecoverable() (list []LeftOut) {
	for _, object := range slices.Sorted(maps.Keys(o.schedule.Irrecoverable)) {
		list = append(list, LeftOut{Object: object, Reason: o.schedule.Irrecoverable[object]})
	}
	return slices.Concat(list, o.large.lost, o.diverged)
}

// restoredAll is a condition that holds after the statements of prepare, unless one of them failed.
func (o *restoration) restoredAll() string {
	if o.schedule.Before == "" {
		return "true"
	}
	return notExists(rescue.Failures, "true")
}

func (o *restoration) report(r *Report) {
	r.Restored, r.LeftOut = append(r.Restored, o.schedule.Restored...), append(r.LeftOut, o.irrecoverable()...)
	for _, object := range o.schedule.Unselected {
		r.LeftOut = append(r.LeftOut, LeftOut{Object: object, Reason: notSelected})
	}
	r.Notes = append(r.Notes, o.schedule.Notes...)
	altered := slices.Clone(o.plan.Objects.Altered)
	for _, t := range o.retyped {
		r.Restored = append(r.Restored, fmt.Sprintf("type %s of %s", t.column.OldType, o.now[t.id].Label))
		altered = slices.DeleteFunc(altered, func(a *objects.Object) bool { return a.ID == t.id })
	}
	kept := map[string]string{}
	for _, a := range altered {
		if !a.Internal {
			kept[a.Label] = "altered"
		}
	}
	for _, label := range objects.Labels(o.plan.Objects.Created) {
		kept[label] = "created"
	}
	for _, label := range o.schedule.Successors {
		kept[label] = "created again"
	}
	for _, d := range o.plan.Objects.Revertible(o.plan.EmptyNewTables) {
		if !o.plan.RevertDefinitions && d.Obstacle == "" && d.StandsIn(o.now) {
			r.Redefined = append(r.Redefined, d.Label())
		} else if slices.Contains(r.Restored, d.Label()) && d.New.Kind != "table" && d.Old.Label == d.New.Label && d.Old.Owner == d.New.Owner {
			delete(kept, d.New.Label)
		}
	}
	r.InNewTables = o.removableRows()
	for _, label := range o.schedule.Seeded {
		kept["any initial rows of "+label] = "even if they had been deleted, unless their whole table is restored with the extension"
	}
	for table, t := range o.tables {
		if t.kept > 0 && t.records != objects.NoRecords {
			kept["the migration records in "+table.String()] = "--table reverts them"
		} else if t.kept > 0 {
			kept[countRows(t.kept)+" in table "+table.String()] = "the table is new"
		}
	}
	for _, label := range slices.Sorted(maps.Keys(kept)) {
		r.Kept = append(r.Kept, label+" ("+kept[label]+")")
	}
	if slices.ContainsFunc(r.Restored, func(label string) bool { return strings.HasPrefix(label, "column ") }) {
		r.Notes = append(r.Notes, "a restored column is the last of its table; in newer rows it is NULL, or has its default if it is NOT NULL")
	}
}

// removableRows counts the rows that EmptyNewTables would delete. It returns 0 if that would be refused, because a new table
// has been dropped since.
func (o *restoration) removableRows() (rows int64) {
	for table, t := range o.tables {
		if t.kept == 0 || t.records != objects.NoRecords || table.Materialized {
			continue
		}
		if o.now[objects.ID{Class: objects.Relations, OID: table.OID}] == nil {
			return 0
		}
		rows += t.kept
	}
	return rows
}

// reportFailures follows the last statement of the program.
func (o *restoration) reportFailures(db database, r *Report) error {
	if o.schedule.Before == "" {
		return nil
	}
	rows, err := session.Query(db.ctx, db.conn, "TABLE "+rescue.Failures)
	for _, row := range rows {
		r.Restored = slices.DeleteFunc(r.Restored, func(label string) bool { return label == row[0] })
		r.LeftOut = append(r.LeftOut, LeftOut{Object: row[0], Reason: row[1]})
	}
	return err
}

func (o *restoration) close() { o.large.file.Close() }
