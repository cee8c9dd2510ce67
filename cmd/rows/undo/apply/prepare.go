package apply

import (
	"context"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/plan"
)

// This file makes a Program. It reads the destination's catalogs, restores the missing objects on trial to see the
// tables as the rows will find them, and rolls everything back.

// Prepare generates the program for the definitions that a session on the plan's database sees. After an error the
// caller must close conn.
//
// It works in these stages:
//
//  1. Commit the probe, an empty transaction that checks the server (package undoguard).
//  2. Find out which objects are missing, and describe the tables as they are.
//  3. Restore the objects that rows need on trial, describe the tables again, and make the steps.
//  4. With the trial rolled back, take digests of the definitions, by which the program notices later DDL.
//  5. Outside of any transaction, read from the history what the steps need.
func Prepare(ctx context.Context, conn *pgconn.PgConn, from *plan.Plan, options Options) (_ *Program, err error) {
	p := &Program{
		plan:               from,
		options:            options,
		encoding:           conn.ParameterStatus("server_encoding"),
		pastCatalogs:       plan.NewPasts(from.Outline),
		formerForeignKeys:  from.References,
		beforeTransactions: (*snapshot)(from.StartSnapshot),
		staleReason:        options.Stale,
		batches:            slices.Clone(from.Batches),
		notes:              slices.Clone(from.Notes),
	}
	defer func() { err = p.explain(ctx, conn, err) }()
	if err := session.Exec(ctx, conn, "SET client_encoding = "+session.Literal(p.encoding)); err != nil {
		return nil, err
	}
	if p.plan.DatabaseOID != 0 { // otherwise nothing is selected, and there is no database to check
		if p.probe, err = p.plan.Guard.SendProbe(ctx, conn, p.begin()); err != nil {
			return nil, err
		}
	}
	// An empty plan may still have rows, of tables that are not selected.
	if p.plan.Empty() {
		for _, b := range p.batches {
			p.omitted = append(p.omitted, b.LeftOut(b.Rows))
		}
		return p, nil
	}
	if p.where, err = session.Encode(ctx, conn, p.plan.Options.Where); err != nil {
		return nil, err
	}
	// One snapshot serves each definition and its digest. The savepoint releases the locks of each stage.
	db := database{ctx, conn}
	if err := db.exec(strings.Replace(p.begin(), "READ COMMITTED", "REPEATABLE READ", 1) + ";\nSAVEPOINT everpage_found"); err != nil {
		return nil, err
	}
	found, err := p.inspect(db)
	if err != nil {
		return nil, err
	}
	if err := db.exec("ROLLBACK TO everpage_found"); err != nil {
		return nil, err
	}
	if p.ddlBeforeRows != "" {
		trial := block(p.refuseObjectTriggers() + p.ddlBeforeRows + sqlscript.UseFixedSettings)
		if err := db.attempt(p.objectLocks(), func() error { return db.exec(trial) }); err != nil {
			return nil, err
		}
	}
	if err := p.makeSteps(ctx, conn, found); err != nil {
		return nil, err
	}
	if err := db.exec("ROLLBACK TO everpage_found"); err != nil {
		return nil, err
	}
	if err := p.digestTables(db); err != nil {
		return nil, err
	}
	views, err := p.findReadingViews(db)
	if err != nil {
		return nil, err
	}
	if err := db.exec("ROLLBACK"); err != nil {
		return nil, err
	}
	if p.historyIsStale() {
		p.noteOtherConditions()
	}
	if err := p.noteStaleViews(ctx, views); err != nil {
		return nil, err
	}
	for _, s := range p.steps {
		if err := s.findConstraintsExemptingOldRows(ctx); err != nil {
			return nil, err
		}
		// This fails if a changed type would read the staged texts differently than they were printed.
		if err := s.checkTypeDefinitions(ctx); err != nil {
			return nil, err
		}
	}
	if err := p.resolveAddBack(); err != nil {
		return nil, err
	}
	return p, p.readSnapshots(ctx)
}

// inspect finds out which objects the destination lacks, and describes the table of each batch as it is.
func (p *Program) inspect(db database) (found []*table, err error) {
	if p.ddlBeforeRows, p.ddlAfterRows, err = p.prepareObjects(db.ctx, db.conn); err != nil {
		return nil, err
	}
	if err := p.noteUnrestoredDifferences(db); err != nil {
		return nil, err
	}
	if err := p.restoreDatabaseProperties(db); err != nil {
		return nil, err
	}
	for _, b := range p.batches {
		t, err := describeTable(db.ctx, db.conn, b)
		if err != nil {
			return nil, err
		}
		found = append(found, t)
	}
	// A materialized view to refresh is locked under its present name, if it still exists.
	for _, b := range p.plan.ViewsToRefresh {
		names, err := session.Query(db.ctx, db.conn, "SELECT oid::regclass FROM pg_class WHERE oid = $1::oid", formatOID(b.Table.OID))
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			p.refreshLocks = append(p.refreshLocks, tableLock{name[0], accessExclusive})
		}
	}
	if err := p.readSubscriptions(db); err != nil {
		return nil, err
	}
	name, err := session.Query(db.ctx, db.conn, "SELECT current_database()")
	if err != nil {
		return nil, err
	}
	p.databaseName = name[0][0]
	return found, p.checkMark(db.ctx, db.conn)
}

// digestTables sets tableChecks to statements that repeat the catalog queries of each table, and fail if a result
// differs.
func (p *Program) digestTables(db database) error {
	for _, s := range p.steps {
		var conditions []string
		for _, query := range s.destBeforeDDL.queries {
			condition, err := sqlscript.SameResult(db.ctx, db.conn, query)
			if err != nil {
				return err
			}
			conditions = append(conditions, condition)
		}
		p.tableChecks += requireUnchanged(allOf(conditions...), "table")
	}
	return nil
}

// makeSteps makes a step for each batch, and keeps those that have a role. It describes the tables as they are with the
// restored objects. The session holds the locks for those, so it must not take the time to read the history.
func (p *Program) makeSteps(ctx context.Context, conn *pgconn.PgConn, found []*table) (err error) {
	var all steps
	for i, b := range p.batches {
		now := found[i]
		if p.ddlBeforeRows != "" {
			if now, err = describeTable(ctx, conn, b); err != nil {
				return err
			}
		}
		all = append(all, p.newStep(i, b, found[i], now))
	}
	if err := p.addFormerForeignKeys(ctx, conn, all); err != nil {
		return err
	}
	// Roles spread along foreign keys, so the former ones must have been added. Related makes the tables reached
	// targets.
	all.assignRoles(p.plan.Options.Related)
	for _, s := range all {
		if !s.isWritten() {
			p.omitted = append(p.omitted, s.LeftOut(s.Rows))
		} else if err := s.check(); err != nil {
			return err
		}
		if !s.hasStagedRows() {
			continue
		}
		// A dropped table is found by its name, so two batches can lead to one table.
		if slices.ContainsFunc(p.steps, func(other *step) bool { return other.dest.oid == s.dest.oid }) {
			return s.refuse("several tables of the name %s have lost rows", s.dest.name)
		}
		all.findUnrevertedReferences(s)                   // which references of the transactions stay depends on the roles
		if err := s.noteNamesake(ctx, conn); err != nil { // notes if another table has taken this one's name
			return err
		}
		if s.anyColumn(func(c column) bool { return len(c.catalogTypes) > 0 }) {
			condition, err := sqlscript.SameResult(ctx, conn, s.dest.typesQuery())
			if err != nil {
				return err
			}
			p.typeChecks += requireUnchanged(condition, "type") + s.refuseOutdatedNames()
		}
		p.steps = append(p.steps, s)
	}
	p.allSteps = all
	return nil
}

// requireUnchanged fails unless a check holds. object is the kind of thing that has changed in that case, such as "table".
func requireUnchanged(check, object string) string {
	return "IF NOT " + check + " THEN\n    " +
		raise("the definition of a "+object+" has changed since the undo was prepared", `Run "everpage undo" again.`) + "\nEND IF;\n"
}
