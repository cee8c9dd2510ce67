package undo

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/rows/sequences"
	"everpage/cmd/internal/rows/sqlscript"
	"everpage/cmd/internal/rows/undoguard"
	"everpage/cmd/internal/session"
)

// Temporary tables that all steps share.
const (
	conflictsTable = "pg_temp.everpage_conflicts"
	filesTable     = "pg_temp.everpage_files"
	namesTable     = "pg_temp.everpage_names"
)

// printFunction prints a value under the search path pg_catalog.
const printFunction = "pg_temp.everpage_print"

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
	userPath      bool              // constraints, indexes or triggers may need the database's search path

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
	defer func() { err = explain(ctx, conn, err) }()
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
	// One snapshot serves each definition and its digest.
	if err := session.Exec(ctx, conn, strings.Replace(p.begin(), "READ COMMITTED", "REPEATABLE READ", 1)); err != nil {
		return nil, err
	}
	if p.before, p.after, err = p.objects.prepare(ctx, conn); err != nil {
		return nil, err
	}
	if err := p.makeSteps(ctx, conn); err != nil {
		return nil, err
	}
	if err := p.resolveAddBack(); err != nil {
		return nil, err
	}
	if err := p.checkMark(ctx, conn); err != nil {
		return nil, err
	}
	about, err := session.Query(ctx, conn, userCodeQuery+", current_database()")
	if err != nil {
		return nil, err
	}
	p.userPath, p.destination = about[0][0] == "t", about[0][1]
	if err := session.Exec(ctx, conn, "ROLLBACK TO everpage_found"); err != nil {
		return nil, err
	}
	for _, s := range p.steps {
		var conditions []string
		for _, query := range s.found.queries {
			condition, err := sqlscript.SameResult(ctx, conn, query)
			if err != nil {
				return nil, err
			}
			conditions = append(conditions, condition)
		}
		p.tableChecks += stillHolds(allOf(conditions...), "table")
	}
	return p, session.Exec(ctx, conn, "ROLLBACK")
}

// makeSteps describes the tables as they are, and as they are with the restored objects. It creates those after the
// savepoint everpage_found.
func (p *Program) makeSteps(ctx context.Context, conn *pgconn.PgConn) (err error) {
	found := make([]*table, len(p.batches))
	for i, b := range p.batches {
		if found[i], err = describe(ctx, conn, b); err != nil {
			return err
		}
	}
	if err := session.Exec(ctx, conn, "SAVEPOINT everpage_found;\n"+block(p.before+useCatalogPath)); err != nil {
		return err
	}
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
		} else if err := s.compareTypes(ctx); err != nil {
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
	return p.readSnapshots(ctx)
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
		s.owner.note("table %s has no key, so a script that runs twice inserts its rows twice", s.now.name)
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
	checks := p.guard.SQL(p.databaseOID, p.database)
	// The server should notice a client that was killed, and release the locks. Not every platform can.
	checks += `BEGIN
    SET LOCAL client_connection_check_interval = '1s';
EXCEPTION WHEN invalid_parameter_value THEN NULL;
END;
BEGIN
    SET LOCAL session_replication_role = replica;
EXCEPTION WHEN insufficient_privilege THEN
    ` + raise("this role cannot turn triggers off", "Connect as a superuser, or as a role that was granted SET ON PARAMETER session_replication_role.") + `
END;
`
	return sqlscript.Begin(p.encoding) + `;
SET LOCAL timezone = 'UTC';
SET LOCAL jit = off;
SET LOCAL work_mem = '64MB';
SET LOCAL transform_null_equals = off;
SET CONSTRAINTS ALL IMMEDIATE;
` + block(checks)
}

// sink receives the statements and rows of the program.
type sink interface {
	exec(sql string) error
	copy(sql string, data io.Reader) error
}

// useDatabasePath sets the search path to pg_catalog, followed by the database's.
const useDatabasePath = `SET LOCAL search_path TO DEFAULT;
PERFORM pg_catalog.set_config('search_path',
    pg_catalog.concat_ws(', ', 'pg_catalog', nullif(pg_catalog.btrim(pg_catalog.current_setting('search_path')), '')), true);
`

const useCatalogPath = "SET LOCAL search_path = pg_catalog;\n"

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
		"CREATE TEMPORARY TABLE " + namesTable + " (step int, catalog oid, oid oid, parent oid, name name) ON COMMIT DROP"
	if slices.ContainsFunc(p.steps, func(s *step) bool { return len(s.columns(column.qualified)) > 0 }) {
		sql += ";\nCREATE OR REPLACE FUNCTION " + printFunction +
			"(anyelement) RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog AS 'SELECT concat($1)'"
	}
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

// setUp locks the tables, restores the objects that the rows need, and converts and selects the staged rows. No lock
// keeps a staged text from changing its meaning, so types are checked both here and after the last write.
func (p *Program) setUp() string {
	var locks []string
	for _, s := range p.steps {
		if s.found.oid != "" {
			locks = append(locks, "LOCK TABLE "+s.found.from+" IN "+s.lockMode()+" MODE;\n")
		}
	}
	slices.Sort(locks)
	lock := strings.Join(locks, "") + p.tableChecks + p.saveFiles()

	rows := "ANALYZE " + namesTable + ";\n" + p.typeChecks + p.steps.join(roleParent, func(s *step) string {
		sql := s.adoptRewrite() + s.relabel() + s.convert()
		if p.where != "" && s.selected > 0 {
			sql += useDatabasePath + s.filter(p.where) + useCatalogPath
		}
		return sql + "ANALYZE " + s.staged + " (n, action, selected, refusal, untouched);\n"
	})
	if p.Related {
		rows += p.steps.selectRelated()
	}
	if p.before == "" { // the locks can wait
		return rows + lock + p.usePath()
	}
	sql := p.before + useCatalogPath + rows + p.usePath()
	for _, s := range p.steps {
		before, after := s.keepUntouched()
		sql = before + sql + after
	}
	return lock + sql
}

// usePath sets the search path under which rows are read and written.
func (p *Program) usePath() string {
	if p.userPath {
		return useDatabasePath
	}
	return useCatalogPath
}

// findConflicts fills the plans, and leaves one entry in conflictsTable for each row that is merged or in conflict.
func (p *Program) findConflicts(merge bool) string {
	return p.steps.join(roleParent, func(s *step) string { return s.match(merge) }) + p.steps.resolve() + fmt.Sprintf(`ANALYZE %[1]s;
DELETE FROM %[1]s m WHERE EXISTS (SELECT FROM %[1]s c WHERE c.step = m.step AND c.n = m.n AND NOT c.merged AND (m.merged OR c.ctid > m.ctid));
`, conflictsTable) + p.objects.large.narrow(p.steps)
}

// write carries out the plans, restores the remaining objects, and marks the transaction as an undo.
func (p *Program) write() string {
	sql := p.steps.join(roleTarget, (*step).checkMoves) + p.steps.join(roleTarget, (*step).write) + p.steps.join(roleTarget, (*step).verify) +
		useCatalogPath + p.typeChecks + p.after + p.withdrawForeignKeys() + useDatabasePath
	for _, b := range p.refreshed {
		sql += fmt.Sprintf("FOR everpage_name IN SELECT oid::regclass FROM pg_catalog.pg_class WHERE oid = '%d' LOOP\n"+
			"    EXECUTE pg_catalog.concat('REFRESH MATERIALIZED VIEW ', everpage_name);\nEND LOOP;\n", b.table.OID)
	}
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
	return sql + p.usePath() + sequences.Advance(tables, p.sequences) + ";\n" + useCatalogPath + dropFunctions + p.mark(allOf(whole...))
}

// dropFunctions drops the temporary functions. The end of the session would do so in another transaction with DDL.
const dropFunctions = `FOR everpage_name IN SELECT oid::regprocedure FROM pg_proc WHERE pronamespace = pg_my_temp_schema() AND proname ~ '^everpage_' LOOP
    EXECUTE concat('DROP ROUTINE ', everpage_name);
END LOOP;
`

// partlyMerged tests an entry of conflictsTable.
const partlyMerged = "merged AND pg_catalog.cardinality(unreverted) > 0"

// scriptExamples is how many rows of each table a script's messages show.
const scriptExamples = 20

// announce raises a message that lists the merged rows, or those in conflict, if there are any.
func (p *Program) announce(level string, merged bool, message, hint string) string {
	if len(p.steps) == 0 {
		return ""
	}
	var lines []string
	for _, s := range p.steps {
		columns, values := s.identity()
		prefix := fmt.Sprintf("%s (%s) = ", s.now.name, commas(each(columns, column.quoted)...))
		lines = append(lines, fmt.Sprintf(`(SELECT pg_catalog.concat(%s, pg_catalog.to_json(%s), ': ', c.`+reasonMessageColumn+`, ' (transaction '::pg_catalog.text || c.xid::pg_catalog.text || ')')
        FROM %s c JOIN %s s USING (n) WHERE c.step = %d AND c.merged = %t ORDER BY n LIMIT %d)`,
			session.Literal(prefix), textArray(values), conflictsTable, s.staged, s.id, merged, scriptExamples))
	}
	return fmt.Sprintf(`everpage_count := (SELECT pg_catalog.count(*) FROM %s WHERE merged = %t);
IF everpage_count > 0 THEN
    RAISE %s USING MESSAGE = pg_catalog.concat(%s, everpage_count), HINT = %s,
        DETAIL = pg_catalog.array_to_string(ARRAY(%s), E'\n');
END IF;
`, conflictsTable, merged, level, session.Literal(message+": "), session.Literal(hint), strings.Join(lines, " UNION ALL "))
}

// WriteScript writes the program as a script for psql. All writes are in one statement, so that no truncated script can
// commit some of them.
func (p *Program) WriteScript(w io.Writer) error {
	s := script{bufio.NewWriterSize(w, 1<<16)}
	what := p.subject()
	fmt.Fprintf(s.w, "-- Written by everpage undo, for %s. Run it with: psql -X -f FILE DATABASE\n\\set ON_ERROR_STOP on\n\\set QUIET on\n", what)
	if p.idle() {
		return s.w.Flush()
	}
	if err := p.load(s, p.begin()+";\n"+block(p.guard.RequireEvidence()+p.requireLaterHistory())); err != nil {
		return err
	}
	const details = `Run "everpage undo" again for all details.`
	check, write := p.setUp()+p.findConflicts(p.Merge), p.pinCounters()+p.write()+p.pinParents()
	if p.SkipConflicts {
		check += p.announce("NOTICE", false, "rows in conflict that are left alone", details)
	} else {
		check += p.announce("EXCEPTION", false, "nothing was written; rows in conflict with later changes", details)
	}
	if p.Merge {
		check += p.announce("NOTICE", true, "rows that are merged with later changes", details)
	}
	for _, note := range p.newReport().Notes {
		write += "RAISE NOTICE USING MESSAGE = " + session.Literal(note) + ";\n"
	}
	write += "FOR everpage_name IN " + sequences.Notes + " LOOP\n    RAISE NOTICE USING MESSAGE = everpage_name;\nEND LOOP;\n"
	for _, warning := range p.warnings {
		write += "RAISE WARNING USING MESSAGE = " + session.Literal(warning) + ";\n"
	}
	if len(p.unreadable) > 0 {
		write += "RAISE WARNING USING MESSAGE = " + session.Literal(incomplete(p.unreadable)) + ", HINT = " + session.Literal(incompleteHint) + ";\n"
	}
	if err := s.exec(block(check+write) + ";\nCOMMIT"); err != nil {
		return err
	}
	fmt.Fprintf(s.w, "\\echo Undid %s.\n", what)
	return s.w.Flush()
}

// script is a sink that writes a file. Its writer keeps the first error.
type script struct{ w *bufio.Writer }

func (s script) exec(sql string) error {
	_, err := s.w.WriteString(sql + ";\n")
	return err
}

func (s script) copy(sql string, data io.Reader) error {
	fmt.Fprintln(s.w, sql+";")
	if _, err := io.Copy(s.w, data); err != nil {
		return err
	}
	_, err := s.w.WriteString("\\.\n")
	return err
}
