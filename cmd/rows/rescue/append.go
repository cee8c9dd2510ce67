package rescue

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// appender adds the rows that an existing table lacks. It neither duplicates nor changes rows:
//
//   - A row that the target has, identical in all copied columns, is left out.
//   - A row whose unique key belongs to a different row of the target is a conflict.
//   - So is a row that refers to a row in conflict.
//   - Without a unique key a changed row cannot be told from a deleted one, so a target that has rows is refused.
//   - Triggers and rules do not fire. Constraints, foreign keys among them, are checked.
type appender struct {
	*job
	conn *pgconn.PgConn

	oid        string
	rows       string   // the FROM item for the target's rows
	columns    []column // the target's definitions of the source's columns, in the source's order
	children   []string // of the target, by inheritance
	mayCompare bool     // the role may read the target and create temporary tables
	muted      []string // see formerPublications
	total      int64    // the number of rows that were staged
	waiting    string   // if set, run inserts nothing, and leaves the missing rows in a temporary table of this name
}

// staged holds the source's rows while they are compared with the target's.
const staged = "pg_temp.everpage_rows"

func (a *appender) run(ctx context.Context) error {
	if err := a.describe(ctx); err != nil {
		return err
	}
	keys, err := firsts(session.Query(ctx, a.conn, fmt.Sprintf(keysQuery, sqlscript.Literals(rawNames(a.columns))), a.oid))
	if err != nil {
		return err
	}
	parents, err := a.parents(ctx, a.oid, a.columns)
	if err != nil {
		return err
	}
	sameTypes := slices.EqualFunc(a.columns, a.table.columns, func(x, y column) bool { return x.typ == y.typ })
	if a.muted, err = a.formerPublications(ctx); err != nil {
		return err
	}
	direct := func() error { return a.muting(ctx, func() error { return a.copyDirectly(ctx) }) }
	if !a.mayCompare && a.waiting == "" && sameTypes && len(a.children) == 0 && slices.Contains(keys, "true") { // the key refuses a row that is there
		if err := direct(); sqlscript.State(err) != uniqueViolation {
			return err
		}
		return fmt.Errorf("table %s has some of the rescued keys: to add only the missing rows, this role needs SELECT on it and TEMPORARY on the database", a.target())
	}
	hasRows, err := a.exists(ctx, a.rows)
	if err != nil {
		return err
	}
	if hasRows && len(keys) == 0 && !a.AllowDuplicates {
		return fmt.Errorf("table %s has rows and no unique key among the rescued columns, so rows that it still has would be duplicated: %s", a.target(), duplicatesAdvice)
	}
	merge, family := hasRows && len(keys) > 0, len(a.children) > 0 && !a.AllowDuplicates
	if !merge && !family && sameTypes && len(parents) == 0 && a.waiting == "" {
		return direct()
	}
	if a.total, err = a.stage(ctx); err != nil {
		return err
	}
	if merge {
		if err := a.removePresent(ctx, keys); err != nil {
			return err
		}
	}
	if family {
		if err := a.checkChildren(ctx); err != nil {
			return err
		}
	}
	if err := a.removeDependents(ctx, parents); err != nil {
		return err
	}
	if a.waiting != "" {
		return session.Exec(ctx, a.conn, "ALTER TABLE "+staged+" RENAME TO "+a.waiting)
	}
	return a.muting(ctx, func() error {
		return a.disabling(ctx, triggersQuery+" UNION ALL "+rulesQuery, func() error { return a.insert(ctx) })
	})
}

// copyDirectly copies all rows into the target, without staging them.
func (a *appender) copyDirectly(ctx context.Context) error {
	return a.disabling(ctx, triggersQuery, func() (err error) {
		if a.result.Rows, err = a.copyRows(ctx, a.target(), a.stored()); err != nil {
			return err
		}
		return a.advanceSequences(ctx, "")
	})
}

// checkChildren fails if the staged rows may live on in tables that inherit from the target. No key covers those.
func (a *appender) checkChildren(ctx context.Context) error {
	for _, child := range a.children {
		suspects := "ONLY " + child
		if slices.Contains(a.table.children, child) { // it had rows of its own already
			suspects += fmt.Sprintf(" WHERE %[1]s IN (SELECT %[1]s FROM %s)", a.digest(), staged)
		}
		found, err := a.exists(ctx, suspects)
		if err != nil {
			return err
		}
		if found {
			return fmt.Errorf("table %s inherits from %s and may hold some of the rescued rows, which would be duplicated: %s", child, a.target(), duplicatesAdvice)
		}
	}
	return nil
}

// digest identifies a row by its text: some types have no equality, and others call different values equal.
func (a *appender) digest() string {
	return fmt.Sprintf("pg_catalog.sha256(pg_catalog.convert_to(ROW(%s)::pg_catalog.text, pg_catalog.getdatabaseencoding()))", strings.Join(names(a.stored()), ", "))
}

const duplicatesAdvice = "rescue into a new table and merge manually, or accept that with --allow-duplicates"

// describe locks the target against changes of its definition, and matches its columns with the source's.
func (a *appender) describe(ctx context.Context) error {
	found, err := session.Query(ctx, a.conn, `SELECT c.oid, relkind, relrowsecurity,
		has_any_column_privilege(c.oid, 'SELECT') AND has_database_privilege(current_database(), 'TEMPORARY') FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
		WHERE nspname::text = $1 AND relname::text = $2`, a.table.schema, a.As)
	switch {
	case err != nil:
		return err
	case len(found) == 0:
		return fmt.Errorf("table %s does not exist: --append adds rows to the table that --as names (default: NAME%s)", a.target(), suffix)
	case found[0][1] != "r" && found[0][1] != "p":
		return fmt.Errorf("%s is not an ordinary or partitioned table, so rows cannot be appended to it", a.target())
	case a.table.rowSecurity && found[0][2] != "t":
		a.note("the original had row security, and the target table has none")
	}
	a.oid, a.rows = found[0][0], rowsOf(a.target(), found[0][1] == "p")
	a.mayCompare = found[0][3] == "t"
	// The advisory lock makes a second rescue into the same table wait, and then see the rows of the first.
	if err := session.Exec(ctx, a.conn, fmt.Sprintf(`SELECT pg_advisory_xact_lock(hashtext('everpage rescue'), %s::oid::int);
		LOCK TABLE %s IN ROW EXCLUSIVE MODE; SET CONSTRAINTS ALL IMMEDIATE`, session.Literal(a.oid), a.rows)); err != nil {
		return err
	}
	if a.children, err = firsts(session.Query(ctx, a.conn, childrenQuery, a.oid)); err != nil {
		return err
	}
	today, err := columnsOf(ctx, a.conn, a.oid)
	if err != nil {
		return err
	}
	for _, c := range a.table.columns {
		i := slices.IndexFunc(today, func(t column) bool { return t.name == c.name })
		if i < 0 {
			return fmt.Errorf("table %s has no column %s: rescue into a new table instead", a.target(), c.quoted())
		}
		if today[i].generated && !c.generated {
			return fmt.Errorf("column %s of %s is generated now, which would replace its rescued values: rescue into a new table instead", c.quoted(), a.target())
		}
		a.columns = append(a.columns, today[i])
		today = slices.Delete(today, i, i+1)
	}
	if len(today) > 0 {
		a.note("columns that the original did not have get their defaults: " + strings.Join(names(today), ", "))
	}
	return nil
}

// stored returns the copied columns that the target does not generate itself.
func (a *appender) stored() []column {
	return slices.DeleteFunc(slices.Clone(a.columns), func(c column) bool { return c.generated })
}

func (a *appender) exists(ctx context.Context, from string) (bool, error) {
	rows, err := a.count(ctx, "SELECT FROM "+from+" LIMIT 1")
	return rows > 0, err
}

// count runs a statement on rows, and returns how many it affected.
func (a *appender) count(ctx context.Context, sql string) (rows int64, err error) {
	err = a.onRows(ctx, func() error {
		tag, err := a.conn.ExecParams(ctx, sql, nil, nil, nil, nil).Close()
		rows = tag.RowsAffected()
		return err
	})
	return rows, err
}

// stage copies all rows into a temporary table with the target's column types, and returns their number. It fails if a
// type that was altered since would round, truncate or otherwise change a value.
func (a *appender) stage(ctx context.Context) (int64, error) {
	asCopied := slices.Clone(a.columns)
	for i, old := range a.table.columns {
		if old.typ != a.columns[i].typ {
			asCopied[i].typ = "text"
		}
	}
	if err := session.Exec(ctx, a.conn, fmt.Sprintf("CREATE TEMPORARY TABLE %s (%s) ON COMMIT DROP", staged, definitions(asCopied))); err != nil {
		return 0, err
	}
	total, err := a.copyRows(ctx, staged, asCopied)
	for i, old := range a.table.columns {
		if err == nil && old.typ != a.columns[i].typ {
			err = a.convert(ctx, old, a.columns[i])
		}
	}
	if err != nil {
		return 0, err
	}
	return total, session.Exec(ctx, a.conn, "ANALYZE "+staged)
}

// convert changes a staged column from text to the target's type.
func (a *appender) convert(ctx context.Context, old, today column) error {
	before, after := old.quoted(), old.quoted()+"::"+today.typ
	if old.builtin {
		before += "::" + old.typ // printed under this session's time zone
	}
	differs := fmt.Sprintf("pg_catalog.format('%%s', %s) <> pg_catalog.format('%%s', %s)", before, after)
	if today.builtin && strings.HasPrefix(today.typ, "numeric") && !strings.HasSuffix(today.typ, "[]") { // 1.5 and 1.50 are one value
		differs = fmt.Sprintf("%s::numeric <> %s", old.quoted(), after)
	}
	changed, err := a.exists(ctx, staged+" WHERE "+differs)
	if err == nil && !changed {
		_, err := a.count(ctx, fmt.Sprintf("ALTER TABLE %s ALTER %s TYPE %s USING %s", staged, old.quoted(), today.typ, after))
		return err
	}
	problem := fmt.Sprintf("column %s was of type %s and is of type %s now, which does not hold its values unchanged: rescue into a new table instead", old.quoted(), old.typ, today.typ)
	if err != nil {
		return fmt.Errorf("%s: %w", problem, err)
	}
	return errors.New(problem)
}

// removePresent deletes the staged rows that the target has, each as often as the target has it.
// keys come from keysQuery.
func (a *appender) removePresent(ctx context.Context, keys []string) (err error) {
	a.result.Present, err = a.count(ctx, fmt.Sprintf(`DELETE FROM %[1]s WHERE ctid IN (
		SELECT id FROM (SELECT id, digest, pg_catalog.row_number() OVER (PARTITION BY digest) FROM (SELECT ctid, %[3]s FROM %[1]s) s (id, digest)) s (id, digest, nth)
		JOIN (SELECT %[3]s, pg_catalog.count(*) FROM %[2]s GROUP BY 1) t (digest, copies) USING (digest) WHERE nth <= copies)`, staged, a.rows, a.digest()))
	if err != nil || a.AllowDuplicates {
		return err
	}
	unidentified, err := a.exists(ctx, staged+" WHERE NOT (("+strings.Join(keys, ") OR (")+"))")
	if unidentified {
		return fmt.Errorf("the unique indexes of %s are partial, or the rescued rows have NULL in them, so rows that were updated since would be duplicated: %s", a.target(), duplicatesAdvice)
	}
	return err
}

// insertFrom returns the statement that inserts the rows of a temporary table into the target.
func (a *appender) insertFrom(table string) string {
	columns := names(a.stored())
	sql := fmt.Sprintf("INSERT INTO %s OVERRIDING SYSTEM VALUE SELECT %s FROM %s", withColumns(a.target(), columns), strings.Join(columns, ", "), table)
	if a.SkipConflicts {
		sql += " ON CONFLICT DO NOTHING"
	}
	return sql
}

// insert moves the staged rows into the target.
func (a *appender) insert(ctx context.Context) error {
	err := under(ctx, a.sink, sqlscript.UseDatabaseSettings, func() error {
		tag, err := a.conn.ExecParams(ctx, a.insertFrom(staged), nil, nil, nil, nil).Close()
		a.result.Rows = tag.RowsAffected()
		return err
	})
	if err != nil {
		return a.explain(err, a.target())
	}
	return a.finish(ctx, staged)
}

// explain adds advice to the error of an INSERT.
func (a *appender) explain(err error, target string) error {
	state := sqlscript.State(err)
	if a.SkipConflicts && (state == notInPrerequisiteState || state == featureNotSupported) {
		return fmt.Errorf("--skip-conflicts cannot be used with %s: rescue into a new table and merge manually: %w", target, err)
	}
	if state == uniqueViolation || state == exclusionViolation {
		return fmt.Errorf("a rescued row conflicts with a different row of %s, so nothing was written: "+
			"--skip-conflicts keeps such rows as they are now and adds the others; without --append and --as all rows go into a new table: %w", target, err)
	}
	return err
}

// finish follows the INSERT from a temporary table, and drops that.
func (a *appender) finish(ctx context.Context, table string) error {
	missing := a.total - a.result.Present
	a.result.Skipped = missing - a.result.Rows
	if a.result.Skipped != 0 && !a.SkipConflicts {
		return fmt.Errorf("the destination stored only %d of %d rows", a.result.Rows, missing)
	}
	if err := a.advanceSequences(ctx, "TABLE "+table); err != nil {
		return err
	}
	return session.Exec(ctx, a.conn, "DROP TABLE "+table)
}

// disabling runs fn while the triggers or rules that a query lists are disabled. No other transaction sees them disabled:
// ALTER TABLE keeps writers out until this one has enabled them again and committed. Setting session_replication_role
// instead would need a superuser, skip foreign keys, and still fire ALWAYS triggers.
func (a *appender) disabling(ctx context.Context, query string, fn func() error) error {
	found, err := session.Query(ctx, a.conn, query, a.oid)
	if err != nil {
		return err
	}
	var enable, disabled []string
	for _, f := range found {
		table, object, mode := f[0], f[1], map[string]string{"A": "ALWAYS", "R": "REPLICA"}[f[2]]
		err := session.Exec(ctx, a.conn, fmt.Sprintf("ALTER TABLE ONLY %s DISABLE %s", table, object))
		if sqlscript.State(err) == insufficientPrivilege {
			return fmt.Errorf("%s of %s could change the rescued rows, and this role cannot disable it: connect as the table's owner or a superuser: %w", object, table, err)
		}
		if err != nil {
			return err
		}
		enable, disabled = append(enable, fmt.Sprintf("ALTER TABLE ONLY %s ENABLE %s %s", table, mode, object)), append(disabled, object)
	}
	if err := fn(); err != nil || len(found) == 0 {
		return err
	}
	slices.Sort(disabled)
	a.note("not fired for the rescued rows: " + strings.Join(slices.Compact(disabled), ", "))
	return session.Exec(ctx, a.conn, strings.Join(enable, ";"))
}

const (
	// keysQuery returns, for each unique index on copied columns only, the condition under which it identifies a row.
	keysQuery = `SELECT CASE WHEN indpred IS NOT NULL THEN 'false' WHEN to_jsonb(i) ->> 'indnullsnotdistinct' = 'true' THEN 'true'
			ELSE (SELECT coalesce(string_agg('(' || pg_get_indexdef(indexrelid, k, false) || ') IS NOT NULL', ' AND '), 'true') FROM generate_series(1, indnkeyatts) k
				WHERE NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = indrelid AND attnum = indkey[k - 1] AND ` + sqlscript.NotNull + `)) END
		FROM pg_index i WHERE indrelid = $1::oid AND indisunique AND indisvalid AND NOT EXISTS (
			SELECT FROM pg_attribute WHERE attrelid = indrelid AND attnum > 0 AND attname <> ALL (ARRAY[%s]::name[])
				AND (attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1]) OR indexprs IS NOT NULL AND attnum IN (
					SELECT refobjsubid FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = indexrelid AND refobjid = indrelid)))`

	firing = `('A', CASE current_setting('session_replication_role') WHEN 'replica' THEN 'R' ELSE 'O' END::"char")`

	// triggersQuery lists the INSERT triggers of a table and its partitions, except those that implement constraints.
	// PostgreSQL 14 marks a partition's copy of a user's trigger as internal.
	triggersQuery = `SELECT tgrelid::regclass, 'TRIGGER ' || quote_ident(tgname), tgenabled FROM pg_trigger
		WHERE (tgrelid = $1::oid OR tgrelid IN (SELECT relid FROM pg_partition_tree($1::oid::regclass))) AND tgtype & 4 <> 0 AND tgenabled IN ` + firing + `
			AND NOT EXISTS (SELECT FROM pg_constraint WHERE oid = tgconstraint AND contype <> 't') AND (NOT tgisinternal OR tgparentid <> 0)`

	rulesQuery = `SELECT ev_class::regclass, 'RULE ' || quote_ident(rulename), ev_enabled FROM pg_rewrite WHERE ev_class = $1::oid AND ev_type = '3' AND ev_enabled IN ` + firing
)
