package undo

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/sqlscript"
	"everpage/cmd/internal/session"
	"everpage/pageapi/pgcatalog"
)

// Temporary tables that all steps share.
const (
	conflictsTable = "pg_temp.everpage_conflicts"
	namesTable     = "pg_temp.everpage_names"
	restoredTable  = "pg_temp.everpage_restored"
	xidsTable      = "pg_temp.everpage_xids"
)

// printFunction prints a value under the search path pg_catalog.
const printFunction = "pg_temp.everpage_print"

// Reasons for conflicts over rows that the program does not find. Only the history can name their transactions.
const (
	reasonGone        = "a later transaction deleted the row or changed its key"
	reasonGoneKeyless = "a later transaction deleted or updated the row"
)

// Options say which rows are undone, and what becomes of conflicts.
type Options struct {
	Where         string // a condition on a row before or after the transaction, in UTF-8
	Merge         bool   // in rows that were updated since, revert the columns that still hold the transaction's values
	SkipConflicts bool   // leave rows in conflict alone, instead of failing
	Limit         int    // how many conflicts and merged rows a report lists; negative for all

	Wait time.Duration // how long Apply waits for the cluster to receive a commit of the server
}

// Program is the SQL that undoes an Input. Its texts are in the database's encoding.
type Program struct {
	Options
	input    *Input
	probe    probe
	database string
	encoding string
	steps    []*step
	checks   []string // conditions under which the definitions are those that the program was made for
	userPath bool     // constraints, indexes or triggers may need the database's search path
}

// Prepare generates the program for the definitions that a session on the input's database sees.
func (in *Input) Prepare(ctx context.Context, conn *pgconn.PgConn, o Options) (p *Program, err error) {
	p = &Program{Options: o, input: in, encoding: conn.ParameterStatus("server_encoding")}
	defer func() { err = explain(ctx, conn, err) }()
	if err := session.Exec(ctx, conn, "SET client_encoding = "+session.Literal(p.encoding)); err != nil {
		return nil, err
	}
	if len(in.batches) == 0 {
		return p, nil
	}
	if p.Where, err = session.Encode(ctx, conn, o.Where); err != nil {
		return nil, err
	}
	if p.probe, err = p.sendProbe(ctx, conn); err != nil {
		return nil, err
	}
	// One snapshot serves each definition and its digest.
	if err := session.Exec(ctx, conn, strings.Replace(sqlscript.Begin(p.encoding), "READ COMMITTED", "REPEATABLE READ", 1)+"; SET LOCAL jit = off"); err != nil {
		return nil, err
	}
	c := &catalog{conn: conn}
	for i, b := range in.batches {
		now, err := c.describe(ctx, b)
		if err != nil {
			return nil, err
		}
		s := newStep(i, b, now)
		s.filtered = o.Where != ""
		for _, k := range now.constraints {
			if s.recomputes(k, o.Merge) {
				return nil, b.refuse("constraint %s is on a generated column whose new values cannot be checked", k.name)
			}
			if k.temporal && (s.addsKeys(k.child) || s.removesKeys(k.parent)) {
				return nil, b.refuse("the temporal foreign key %s cannot be checked", k.name)
			}
		}
		if err := in.compareTypes(ctx, s); err != nil {
			return nil, err
		}
		for _, newer := range p.steps {
			if newer.now.oid == now.oid {
				newer.older, s.newer = true, true
			}
		}
		p.steps = append(p.steps, s)
	}
	slices.Sort(c.checks)
	p.checks = slices.Compact(c.checks)
	about, err := session.Query(ctx, conn, userCodeQuery+", current_database()")
	if err != nil {
		return nil, err
	}
	p.userPath, p.database = about[0][0] == "t", about[0][1]
	return p, session.Exec(ctx, conn, "COMMIT")
}

// block runs PL/pgSQL statements.
func block(statements string) string {
	return sqlscript.Do("#variable_conflict use_column\nDECLARE\n    everpage_count bigint;\n    everpage_again boolean;\n" +
		"    everpage_name text;\n    everpage_xid xid;\nBEGIN\n" + statements + "END")
}

// begin starts the transaction, and checks that the server is one on which the transactions ran.
func (p *Program) begin() string {
	first := p.input.batches[0].table
	checks := fmt.Sprintf(`IF (SELECT system_identifier FROM pg_control_system()) <> '%d'::bigint THEN
    %s
END IF;
IF (SELECT oid FROM pg_database WHERE datname = current_database()) <> '%d'::oid THEN
    %s
END IF;
`, int64(p.input.guard.systemID), raise("this server has another system identifier than the one that ran the transaction", `Use "everpage rescue" to copy rows to another server.`),
		first.DatabaseOID, raise("the transaction did not run in this database", "Connect to database "+first.Database+"."))
	checks += p.input.guard.sql()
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

// checkTypes fails if a staged text may have changed its meaning. No lock on a table prevents that, so it runs both
// before the texts are read and after the last write.
func (p *Program) checkTypes() string {
	sql := useCatalogPath
	for _, s := range p.steps {
		if s.now.typeCheck != "" {
			sql += stillHolds(s.now.typeCheck, "type") + s.checkNames()
		}
	}
	return sql
}

// load starts the transaction with the statements of begin, stages the rows, and locks the tables.
func (p *Program) load(to sink, begin string) error {
	sql := begin + ";\n" +
		"CREATE TEMPORARY TABLE " + conflictsTable + " (step int, n bigint, merged boolean, reason text, xid xid) ON COMMIT DROP;\n" +
		"CREATE TEMPORARY TABLE " + restoredTable + " (rel oid, tid tid, writer xid, PRIMARY KEY (tid, rel)) ON COMMIT DROP;\n" +
		"CREATE TEMPORARY TABLE " + namesTable + " (step int, catalog oid, oid oid, parent oid, name name) ON COMMIT DROP;\n" +
		"CREATE TEMPORARY TABLE " + xidsTable + " (xid xid, top xid) ON COMMIT DROP"
	if slices.ContainsFunc(p.steps, func(s *step) bool { return len(s.columns(column.qualified)) > 0 }) {
		sql += ";\nCREATE OR REPLACE FUNCTION " + printFunction +
			"(anyelement) RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog AS 'SELECT concat($1)'"
	}
	var xids strings.Builder
	for _, t := range p.input.transactions {
		for _, xid := range append(slices.Clone(t.Subtransactions), t.XID) {
			fmt.Fprintf(&xids, "%d\t%d\n", xid, t.XID)
		}
	}
	if err := to.exec(sql); err != nil {
		return err
	}
	if err := to.copy("COPY "+xidsTable+" FROM stdin", strings.NewReader(xids.String())); err != nil {
		return err
	}
	var locks []string
	var filters, relabel string
	analyze := "ANALYZE " + xidsTable + ";\n"
	for _, s := range p.steps {
		if err := to.exec("CREATE TEMPORARY TABLE " + s.staged + " (" + s.stagingColumns() + ") ON COMMIT DROP"); err != nil {
			return err
		}
		if err := to.copy("COPY "+s.staged+" FROM stdin", p.input.stagedRows(s)); err != nil {
			return err
		}
		if len(s.names) > 0 {
			if err := to.copy("COPY "+namesTable+" FROM stdin", bytes.NewReader(s.names)); err != nil {
				return err
			}
		}
		relabel += s.relabel()
		locks = append(locks, "LOCK TABLE "+s.now.from+" IN "+s.lockMode()+" MODE;\n")
		analyze += "ANALYZE " + s.staged + " (n, action);\n"
		if p.Where != "" {
			filters += s.filter(p.Where)
		}
	}
	slices.Sort(locks)
	sql = "ANALYZE " + namesTable + ";\n" + p.checkTypes() + relabel + useDatabasePath + filters + useCatalogPath + analyze + strings.Join(slices.Compact(locks), "")
	for _, check := range p.checks {
		sql += stillHolds(check, "table")
	}
	if p.userPath {
		sql += useDatabasePath
	}
	return to.exec(block(sql))
}

// rounds returns the statements up to the point where all conflicts are known, and the rest. The rows of all transactions
// but the oldest are written before that point, because the next transaction is compared with the result.
func (p *Program) rounds(merge bool) (check, write string) {
	// In a subtransaction, only a row can tell the ID that the program's rows get.
	check = fmt.Sprintf("INSERT INTO %[1]s VALUES ('0');\nINSERT INTO %[1]s SELECT xmin FROM %[1]s WHERE xid = '0';\n", xidsTable)
	for _, t := range p.input.transactions {
		r := round(slices.DeleteFunc(slices.Clone(p.steps), func(s *step) bool { return s.transaction != t }))
		check, write = check+write, ""
		var verify string
		for _, s := range r {
			check += s.match(merge)
			write += s.write()
			verify += s.verify()
		}
		check, write = check+r.resolve(), write+verify
	}
	for _, s := range p.steps {
		write = s.checkMoves() + write + s.raiseSequences()
	}
	return check + fmt.Sprintf("ANALYZE %[1]s;\nDELETE FROM %[1]s m WHERE merged AND EXISTS (SELECT FROM %[1]s c WHERE c.step = m.step AND c.n = m.n AND NOT c.merged);\n", conflictsTable),
		write + p.checkTypes()
}

// scriptExamples is how many rows of each table a script's messages show.
const scriptExamples = 20

// announce raises a message that lists the merged rows, or those in conflict, if there are any.
func (p *Program) announce(level string, merged bool, message, hint string) string {
	var lines []string
	for _, s := range p.steps {
		columns, values := s.identity()
		prefix := fmt.Sprintf("%s (%s) = ", s.now.name, commas(each(columns, column.quoted)...))
		lines = append(lines, fmt.Sprintf(`(SELECT pg_catalog.concat(%s, pg_catalog.to_json(%s), ': ', c.reason, ' (transaction '::pg_catalog.text || c.xid::pg_catalog.text || ')')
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
	what := Describe(p.input.XIDs())
	fmt.Fprintf(s.w, "-- Written by everpage undo, for %s. Run it with: psql -X -f FILE DATABASE\n\\set ON_ERROR_STOP on\n\\set QUIET on\n", what)
	if len(p.steps) == 0 {
		return s.w.Flush()
	}
	if err := p.load(s, p.begin()+";\n"+block(p.input.guard.requireEvidence())); err != nil {
		return err
	}
	const details = `Run "everpage undo" again for all details.`
	check, write := p.rounds(p.Merge)
	if p.SkipConflicts {
		check += p.announce("NOTICE", false, "rows in conflict that are left alone", details)
	} else {
		check += p.announce("EXCEPTION", false, "nothing was written; rows in conflict with later changes", details)
	}
	if p.Merge {
		check += p.announce("NOTICE", true, "rows that are merged with later changes", details)
	}
	for _, note := range p.notes() {
		write += "RAISE NOTICE USING MESSAGE = " + session.Literal(note) + ";\n"
	}
	if len(p.input.unreadable) > 0 {
		write += "RAISE WARNING USING MESSAGE = " + session.Literal(incomplete(p.input.unreadable)) + ", HINT = " + session.Literal(incompleteHint) + ";\n"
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

// rescueCommand is the command that recovers a table as it was before a transaction. table is named as in psql.
func rescueCommand(t *rowchange.Transaction, database, table string) string {
	name := pgcatalog.RelName{Database: database}.String() + "." + table
	return fmt.Sprintf("everpage rescue --table '%s' --xid %d --before --file rescued.sql", strings.ReplaceAll(name, "'", `'\''`), t.XID)
}
