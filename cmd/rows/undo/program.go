package undo

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/sequences"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/undoguard"
)

// Temporary tables that all steps share.
const (
	conflictsTable = "pg_temp.everpage_conflicts"
	filesTable     = "pg_temp.everpage_files"
	parentsTable   = "pg_temp.everpage_parents" // the keys of those that are locked
	namesTable     = "pg_temp.everpage_names"
)

// Program is the SQL that carries out a Plan. Its texts are in the database's encoding.
type Program struct {
	*Plan
	probe         undoguard.Probe
	destination   string // the database's name now
	encoding      string
	where         string
	steps         steps
	before, after string            // the statements that restore objects
	revived       map[string][]link // restored foreign keys of tables that were not dropped, by label
	omitted       []LeftOut         // tables that are not written
	warnings      []string          // of the last run, about what it left out
	knownOrphans  int64             // countOrphans in the rehearsal
	allSteps      steps             // including those without a role
	refreshLocks  tableLocks        // of the materialized views to refresh

	restoredProperties []string // the labels of those of Plan.properties that after restores

	// Statements that fail unless the definitions are those that the program was made for.
	tableChecks string // before it restores objects
	typeChecks  string // after that
}

// idle reports whether there is nothing to run.
func (p *Program) idle() bool { return len(p.steps) == 0 && p.before+p.after == "" }

// Prepare generates the program for the definitions that a session on the plan's database sees. After an error the
// caller must close conn.
func (plan *Plan) Prepare(ctx context.Context, conn *pgconn.PgConn) (p *Program, err error) {
	p = &Program{Plan: plan, encoding: conn.ParameterStatus("server_encoding")}
	defer func() { err = plan.explain(ctx, conn, err) }()
	if err := session.Exec(ctx, conn, "SET client_encoding = "+session.Literal(p.encoding)); err != nil {
		return nil, err
	}
	if p.databaseOID != 0 {
		if p.probe, err = p.guard.SendProbe(ctx, conn, p.begin()); err != nil {
			return nil, err
		}
	}
	if plan.empty() {
		for _, b := range p.batches {
			p.omitted = append(p.omitted, b.leftOut(b.rows))
		}
		return p, nil
	}
	if p.where, err = session.Encode(ctx, conn, p.Where); err != nil {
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
	if p.before != "" {
		restore := block(p.refuseObjectTriggers() + p.before + sqlscript.UseFixedSettings)
		if err := db.attempt(p.objectLocks(), func() error { return db.exec(restore) }); err != nil {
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
	if err := db.exec("ROLLBACK"); err != nil {
		return nil, err
	}
	for _, s := range p.steps {
		if err := s.findTolerant(ctx); err != nil {
			return nil, err
		}
		if err := s.compareTypes(ctx); err != nil {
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
	if p.before, p.after, err = p.objects.prepare(db.ctx, db.conn); err != nil {
		return nil, err
	}
	if err := p.objects.compareTraits(db); err != nil {
		return nil, err
	}
	if err := p.restoreProperties(db); err != nil {
		return nil, err
	}
	for _, b := range p.batches {
		t, err := describe(db.ctx, db.conn, b)
		if err != nil {
			return nil, err
		}
		found = append(found, t)
	}
	for _, b := range p.refreshed {
		names, err := session.Query(db.ctx, db.conn, "SELECT oid::regclass FROM pg_class WHERE oid = $1::oid", formatOID(b.table.OID))
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			p.refreshLocks = append(p.refreshLocks, tableLock{name[0], accessExclusive})
		}
	}
	name, err := session.Query(db.ctx, db.conn, "SELECT current_database()")
	if err != nil {
		return nil, err
	}
	p.destination = name[0][0]
	return found, p.checkMark(db.ctx, db.conn)
}

// digestTables sets tableChecks.
func (p *Program) digestTables(db database) error {
	for _, s := range p.steps {
		var conditions []string
		for _, query := range s.found.queries {
			condition, err := sqlscript.SameResult(db.ctx, db.conn, query)
			if err != nil {
				return err
			}
			conditions = append(conditions, condition)
		}
		p.tableChecks += stillHolds(allOf(conditions...), "table")
	}
	return nil
}

// makeSteps describes the tables as they are with the restored objects. It holds the locks for those, and therefore does
// not read the history.
func (p *Program) makeSteps(ctx context.Context, conn *pgconn.PgConn, found []*table) (err error) {
	var all steps
	for i, b := range p.batches {
		now := found[i]
		if p.before != "" {
			if now, err = describe(ctx, conn, b); err != nil {
				return err
			}
		}
		all = append(all, newStep(i, b, found[i], now))
	}
	if err := p.addReferences(ctx, conn, all); err != nil {
		return err
	}
	all.assignRoles(p.Related)
	for _, s := range all {
		if s.role != roleTarget {
			p.omitted = append(p.omitted, s.leftOut(s.rows))
		} else if err := s.check(); err != nil {
			return err
		}
		if s.role == roleNone {
			continue
		}
		if slices.ContainsFunc(p.steps, func(other *step) bool { return other.now.oid == s.now.oid }) {
			return s.refuse("several tables of the name %s have lost rows", s.now.name)
		}
		all.findAbandoned(s)
		if err := s.noteNamesake(ctx, conn); err != nil {
			return err
		}
		if slices.ContainsFunc(s.now.columns, func(c column) bool { return len(c.parts) > 0 }) {
			condition, err := sqlscript.SameResult(ctx, conn, s.now.typesQuery())
			if err != nil {
				return err
			}
			p.typeChecks += stillHolds(condition, "type") + s.checkNames()
		}
		p.steps = append(p.steps, s)
	}
	p.allSteps = all
	return nil
}

// check fails if a table cannot be written exactly, and notes what the user should know about it.
func (s *step) check() error {
	if s.now.oid == "" {
		return Refusal{fmt.Errorf("%w --definition", s.refuse("table %s has been dropped since", s.table))}
	} else if s.now.partition {
		return s.refuse("table %s has been attached as a partition since", s.table)
	}
	for _, k := range s.now.constraints {
		if s.recomputes(k, s.owner.Merge) {
			return s.refuse("constraint %s is on a generated column whose new values cannot be checked", k.name)
		}
		if k.temporal && (s.addsKeys(k.child) || s.removesKeys(k.parent)) {
			return s.refuse("the temporal foreign key %s cannot be checked", k.name)
		}
	}
	if s.key == nil && s.has(insertRow) && !s.succeeds() {
		s.owner.note("table %s has no key, so a script refuses to insert its rows once it has newer ones", s.now.name)
	}
	if s.owner.Stale != "" && s.has(insertRow) {
		s.owner.note("not checked: if an undo restored these rows after the history's end and all were deleted again, they return once more")
	}
	for _, trigger := range s.now.triggers {
		s.owner.note("%s of table %s is enabled ALWAYS or REPLICA, and fires for the undo", trigger, s.now.name)
	}
	if added := s.columns(func(c column) bool { return c.old < 0 && !c.generated }); len(added) > 0 && s.has(insertRow) {
		s.owner.note("rows that return to table %s get the defaults of the columns that were added since: %s", s.now.name, commas(each(added, column.quoted)...))
	}
	return s.checkColumns()
}

// block runs PL/pgSQL statements.
func block(statements string) string {
	return sqlscript.Do("#variable_conflict use_column\nDECLARE\n    everpage_count bigint;\n    everpage_again boolean;\n" +
		"    everpage_name text;\nBEGIN\n" + statements + "END")
}

// begin starts the transaction, and checks that the server is one on which the transactions ran.
func (p *Program) begin() string {
	checks := p.guard.SQL(p.databaseOID, p.database) + p.checkSuccessorAccess()
	// The server should notice a client that was killed, and release the locks. Not every platform can.
	checks += `BEGIN
    SET LOCAL client_connection_check_interval = '1s';
EXCEPTION WHEN invalid_parameter_value THEN NULL;
END;
` + turnTriggersOff
	return sqlscript.Begin(p.encoding, sqlscript.Settings{Role: p.SettingsOf, Pending: p.properties.settings()}) + `;
SET LOCAL jit = off;
SET LOCAL cursor_tuple_fraction = 1;
SET LOCAL work_mem = '64MB';
SET CONSTRAINTS ALL IMMEDIATE;
` + block(checks)
}

// sink receives the statements and rows of the program.
type sink interface {
	exec(sql string) error
	copy(sql string, data io.Reader) error
}

func stillHolds(check, object string) string {
	return "IF NOT " + check + " THEN\n    " +
		raise("the definition of a "+object+" has changed since the undo was prepared", `Run "everpage undo" again.`) + "\nEND IF;\n"
}

// load starts the transaction with the statements of begin, and stages the rows.
func (p *Program) load(to sink, begin string) error {
	sql := begin + ";\n" +
		"CREATE TEMPORARY TABLE " + conflictsTable + " (step int, n bigint, merged boolean, reason text[], xid xid, unreverted text[]) ON COMMIT DROP;\n" +
		"CREATE TEMPORARY TABLE " + filesTable + " (rel oid, filenode oid, newer boolean) ON COMMIT DROP;\n" +
		"CREATE INDEX ON " + conflictsTable + " (step);\n" +
		"CREATE TEMPORARY TABLE " + namesTable + " (step int, catalog oid, oid oid, parent oid, name name) ON COMMIT DROP;\n" + createPrinters() +
		"CREATE TEMPORARY TABLE " + parentsTable + ` (key text COLLATE "C") ON COMMIT DROP`
	if err := to.exec(sql); err != nil {
		return err
	} else if err := p.objects.large.stage(to); err != nil {
		return err
	}
	for _, s := range p.steps {
		if err := to.exec("CREATE TEMPORARY TABLE " + s.staged + " (" + s.stagingColumns() + ") ON COMMIT DROP"); err != nil {
			return err
		}
		if err := to.copy("COPY "+s.staged+" FROM stdin", s.stagedRows()); err != nil {
			return err
		}
		if len(s.names) > 0 {
			if err := to.copy("COPY "+namesTable+" FROM stdin", bytes.NewReader(s.names)); err != nil {
				return err
			}
		}
	}
	return nil
}

// setUp restores the objects that the rows need, converts and selects the staged rows, and locks and matches them. It
// returns the statements that precede the attempts, and those that begin one. No lock keeps a staged text from changing
// its meaning, so types are checked both here and after the last write.
func (p *Program) setUp() (unlocked, locked string) {
	rows := "ANALYZE " + namesTable + ";\n" + p.typeChecks + p.steps.join(roleParent, (*step).relabel) + sqlscript.UseDatabasePath
	rows += p.steps.join(roleParent, func(s *step) string {
		sql := s.adoptRewrite() + s.convert()
		if p.where != "" && s.selected > 0 {
			sql += s.filter(p.where)
		}
		return sql + "ANALYZE " + s.staged + " (n, action, selected, refusal, untouched);\n"
	})
	if p.Related {
		rows += p.steps.selectRelated()
	}
	lockParents, _ := p.steps.lockParents()
	match := p.steps.join(roleParent, (*step).match) + lockParents
	checks := p.tableChecks + p.steps.join(roleTarget, (*step).refuseRetypedKey)
	if p.before == "" {
		return rows + sqlscript.UseFixedSettings, checks + p.steps.cacheIndexes() + match
	}
	var save, restore string
	for _, s := range p.steps {
		before, after := s.keepUntouched()
		save += before
		restore += after
	}
	objects := sqlscript.UseFixedSettings + p.before + p.steps.cacheIndexes() + sqlscript.UseFixedSettings
	return "", checks + p.refuseObjectTriggers() + sqlscript.UseDatabasePath + p.saveFiles() + save + objects + rows + restore + match
}

// findConflicts leaves one entry in conflictsTable for each row that is merged or in conflict.
func (p *Program) findConflicts(merge bool) string {
	judge := p.steps.join(roleParent, func(s *step) string { return s.judge(merge) })
	return stageTenures(p.references) + judge + p.steps.resolve() + fmt.Sprintf(`ANALYZE %[1]s;
DELETE FROM %[1]s m WHERE EXISTS (SELECT FROM %[1]s c WHERE c.step = m.step AND c.n = m.n AND NOT c.merged AND (m.merged OR c.ctid > m.ctid));
`, conflictsTable) + p.objects.large.narrow(p.steps)
}

// write carries out the plans, restores the remaining objects, and marks the transaction as an undo.
func (p *Program) write() string {
	_, checkParents := p.steps.lockParents()
	sql := checkParents + p.suspending(p.steps.writeRows()) + sqlscript.UseFixedSettings + p.typeChecks + p.after +
		sqlscript.UseDatabasePath + p.withdrawForeignKeys() + asApplication(p.refreshViews()) +
		sqlscript.UseFixedSettings + sqlscript.CheckWritten + sqlscript.UseDatabasePath
	var tables []sequences.Table
	whole := []string{strconv.FormatBool(len(p.newReport().LeftOut) == 0), p.objects.restoredAll(), notExists(conflictsTable, "NOT merged OR "+partlyMerged)}
	for _, s := range p.steps {
		if s.role == roleTarget {
			tables = append(tables, sequences.Table{Name: s.now.name, Rows: s.restoredValues()})
		}
		if p.selected != nil {
			whole = append(whole, notExists(s.staged, "NOT selected"))
		}
	}
	return sql + sequences.Advance(tables, p.sequences) + ";\n" + sqlscript.UseFixedSettings + dropFunctions + p.mark(allOf(whole...))
}

// refreshViews refreshes the materialized views that the transactions filled. The restored ones may read those, so they
// are refreshed once more. Policies may apply to their owners.
func (p *Program) refreshViews() string {
	if len(p.refreshed) == 0 {
		return ""
	}
	var oids []string
	for _, b := range p.refreshed {
		oids = append(oids, session.Literal(formatOID(b.table.OID)))
	}
	for _, name := range p.objects.schedule.Refreshed {
		oids = append(oids, fmt.Sprintf(ifPopulated, equalsOperator, session.Literal(name)))
	}
	return fmt.Sprintf(refreshInOrder, equalsOperator, commas(oids...))
}

// ifPopulated yields no OID for a view whose restoration failed.
const ifPopulated = "(SELECT oid FROM pg_catalog.pg_class WHERE relispopulated AND oid%spg_catalog.to_regclass(%s))"

// refreshInOrder refreshes each view after those that it reads. The catalogs do not record what a function reads, so it
// empties all views first. One that reads an empty view fails, and is tried again in the next pass.
const refreshInOrder = `DECLARE everpage_views pg_catalog.oid[] := ARRAY[%[2]s]::pg_catalog.oid[];
BEGIN
    FOR everpage_name IN SELECT oid::pg_catalog.regclass FROM pg_catalog.pg_class WHERE oid%[1]sANY (everpage_views) LOOP
        EXECUTE pg_catalog.concat('REFRESH MATERIALIZED VIEW ', everpage_name, ' WITH NO DATA');
    END LOOP;
    SET LOCAL row_security = on;
    FOR everpage_pass IN REVERSE pg_catalog.cardinality(everpage_views)..1 LOOP
        FOR everpage_name IN SELECT oid::pg_catalog.regclass FROM pg_catalog.pg_class
            WHERE oid%[1]sANY (everpage_views) AND NOT relispopulated ORDER BY 1
        LOOP
            BEGIN
                EXECUTE pg_catalog.concat('REFRESH MATERIALIZED VIEW ', everpage_name);
            EXCEPTION WHEN object_not_in_prerequisite_state THEN
                IF everpage_pass%[1]s1 THEN
                    RAISE;
                END IF;
            END;
        END LOOP;
    END LOOP;
    SET LOCAL row_security = off;
END;
`

// dropFunctions drops the temporary functions. The end of the session would do so in another transaction with DDL.
const dropFunctions = `FOR everpage_name IN SELECT oid::regprocedure FROM pg_proc WHERE pronamespace = pg_my_temp_schema() AND proname ~ '^everpage_' LOOP
    EXECUTE concat('DROP ROUTINE ', everpage_name);
END LOOP;
`

// partlyMerged tests an entry of conflictsTable.
const partlyMerged = "merged AND pg_catalog.cardinality(unreverted) > 0"
