package rescue

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
	"everpage/wal/pg"
)

// This file finds tables in the source, describes them, and makes sure that the history has all their rows.

// source is a superuser's session on the server of the past. It starts with the database's own search path.
type source struct{ conn *pgconn.PgConn }

// Connect opens the session that Script and Into read from. config is that of a superuser, with session.Params.
func Connect(ctx context.Context, config *pgconn.Config, database string) (*pgconn.PgConn, error) {
	return pgconn.ConnectConfig(ctx, session.ForDatabase(config, database))
}

// FindDatabase returns the one database that has a table of the given name.
func FindDatabase(ctx context.Context, config *pgconn.Config, name string) (string, error) {
	return findDatabase(ctx, config, "table "+name, &NotFoundError{name}, func(s *source) error {
		_, err := s.find(ctx, name)
		return err
	})
}

// FindDatabaseOfSchema returns the one database that has a schema of the given name.
func FindDatabaseOfSchema(ctx context.Context, config *pgconn.Config, name string) (string, error) {
	return findDatabase(ctx, config, "schema "+name, &absentError{"schema " + name, name}, func(s *source) error {
		_, err := s.findSchema(ctx, name)
		return err
	})
}

// findDatabase returns the one database in which find does not fail with a NotFoundError.
func findDatabase(ctx context.Context, config *pgconn.Config, what string, absent error, find func(*source) error) (string, error) {
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return "", err
	}
	defer conn.Close(ctx)
	databases, err := session.Databases(ctx, conn)
	if err != nil {
		return "", err
	}
	var found []string
	for _, database := range databases {
		conn, err := Connect(ctx, config, database)
		if err != nil {
			return "", fmt.Errorf("could not search database %q; specify the database with --database: %w", database, err)
		}
		err = find(&source{conn})
		conn.Close(ctx)
		if err == nil {
			found = append(found, database)
		} else if _, ok := errors.AsType[*NotFoundError](err); !ok {
			return "", err
		}
	}
	switch len(found) {
	case 0:
		return "", absent
	case 1:
		return found[0], nil
	}
	return "", fmt.Errorf("several databases have a %s (%s): specify one with --database", what, strings.Join(found, ", "))
}

// table is a table, view or materialized view. It is one of the source, unless a storedTable embeds it.
type table struct {
	oid, schema, name   string
	partitioned         bool
	rowSecurity         bool
	needsUserPath       bool // it is read under the database's search path, which its functions need
	columns             []column
	readers             []string // roles that were granted SELECT
	inheritanceChildren []string // by inheritance, not partitions

	needs, lacks, usedBy []string // see Result
}

type column struct {
	name, typ     string
	number        int  // its attnum
	builtinType   bool // every database has its type
	typeOID       pg.Oid
	enumOrBoolean bool // its type is an enum or a boolean, or a domain over one
	generated     bool
	catalogXmin   string // the xmin of its row in pg_attribute, which any DDL on it changes
}

// rowsOf is the FROM item for the rows of a table and its partitions, without those of inheritance children.
func rowsOf(name string, partitioned bool) string {
	if partitioned {
		return name
	}
	return "ONLY " + name
}

func (t *table) quoted() string { return pgx.Identifier{t.schema, t.name}.Sanitize() }

func (t *table) fromItem() string { return rowsOf(t.quoted(), t.partitioned) }

func (t *table) query(columns []column) string {
	return fmt.Sprintf("SELECT %s FROM %s", strings.Join(quotedNames(columns), ", "), t.fromItem())
}

// column returns the one with a name.
func (t *table) column(name string) (column, bool) {
	for _, c := range t.columns {
		if c.name == name {
			return c, true
		}
	}
	return column{}, false
}

// describe looks a table up, and checks that its rows can be recovered.
func (s *source) describe(ctx context.Context, typed string) (*table, error) {
	t, err := s.find(ctx, typed)
	if err != nil {
		return nil, err
	}
	if t.columns, err = columnsOf(ctx, s.conn, t.oid); err != nil {
		return nil, err
	}
	for _, c := range t.columns {
		if !c.builtinType {
			t.needs = append(t.needs, "type "+c.typ)
		}
	}
	queries := map[*[]string]string{&t.lacks: lacksQuery, &t.usedBy: usedByQuery, &t.readers: readersQuery, &t.inheritanceChildren: childrenQuery}
	for list, sql := range queries {
		if *list, err = firstColumn(session.Query(ctx, s.conn, sql, t.oid)); err != nil {
			return nil, err
		}
	}
	// The planner expands the SQL functions of indexes and partition keys, even for a sequential scan.
	plan := func() error { return session.Exec(ctx, s.conn, "EXPLAIN "+t.query(t.columns)) }
	t.needsUserPath = t.needsUserPath || plan() != nil
	return t, s.inCheckedTransaction(ctx, t, func() error { return s.underPathOf(ctx, t, plan) })
}

// inCheckedTransaction runs fn, which reads t, in a transaction that leaves nothing behind. It fails if fn has touched a
// table whose rows are not in the history: a view's functions may read tables that its plan does not name.
func (s *source) inCheckedTransaction(ctx context.Context, t *table, fn func() error) error {
	if err := session.Exec(ctx, s.conn, "BEGIN"); err != nil {
		return err
	}
	if err := fn(); err != nil {
		return err
	}
	if err := s.checkRecoverable(ctx, t); err != nil {
		return err
	}
	return session.Exec(ctx, s.conn, "ROLLBACK")
}

// underPathOf runs fn under the search path that t needs. pg_catalog alone is better where it will do: values of regclass
// and its like are then printed with their schemas.
func (s *source) underPathOf(ctx context.Context, t *table, fn func() error) error {
	if !t.needsUserPath {
		return fn()
	}
	return s.underUserPath(ctx, fn)
}

// underUserPath runs fn under the session's own search path. Functions in constraints, indexes and views may need it.
func (s *source) underUserPath(ctx context.Context, fn func() error) error {
	if err := session.Exec(ctx, s.conn, "SET LOCAL search_path TO DEFAULT"); err != nil {
		return err
	}
	if err := fn(); err != nil {
		return err
	}
	return session.Exec(ctx, s.conn, "SET LOCAL search_path = pg_catalog")
}

// find resolves a name by the search path. A table outside the search path is meant if no other table has its name.
func (s *source) find(ctx context.Context, typed string) (*table, error) {
	name, err := session.Encode(ctx, s.conn, typed)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", &NotFoundError{typed}, err)
	}
	if err := session.Exec(ctx, s.conn, "RESET search_path"); err != nil {
		return nil, err
	}
	onPath, err := session.Query(ctx, s.conn, "SELECT pg_catalog.to_regclass($1)::pg_catalog.oid", name)
	if err != nil {
		return nil, err
	}
	// From here on no operator or function of the source's users can take the place of a built-in one.
	if err := session.Exec(ctx, s.conn, "SET search_path = pg_catalog"); err != nil {
		return nil, err
	}
	// $1 is the OID that the search path found. If it is empty, all schemas are searched for the name $2.
	rows, err := session.Query(ctx, s.conn, `SELECT c.oid, nspname, relname, relkind = 'p', relrowsecurity, c.oid::regclass, relkind = 'v'
		FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
		WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't'
			AND CASE $1 WHEN '' THEN ARRAY[relname::text] = parse_ident($2) ELSE c.oid::text = $1 END ORDER BY nspname`, onPath[0][0], name)
	switch {
	case err != nil:
		return nil, err
	case len(rows) == 0:
		return nil, &NotFoundError{typed}
	case len(rows) > 1:
		return nil, fmt.Errorf("the name %s is ambiguous: qualify it with its schema, such as %s or %s", name, rows[0][5], rows[1][5])
	}
	r := rows[0]
	return &table{oid: r[0], schema: r[1], name: r[2], partitioned: r[3] == "t", rowSecurity: r[4] == "t", needsUserPath: r[6] == "t"}, nil
}

const columnsQuery = `
	SELECT attname, format_type(atttypid, atttypmod), typnamespace = 'pg_catalog'::regnamespace, attgenerated <> '', attnum, pg_attribute.xmin,
	       atttypid, typcategory IN ('E', 'B')
	FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
	WHERE attrelid = $1::oid AND attnum > 0 AND NOT attisdropped
	ORDER BY attnum`

// columnsOf describes the columns of a relation, on the source or the destination.
func columnsOf(ctx context.Context, conn *pgconn.PgConn, oid string) ([]column, error) {
	rows, err := session.Query(ctx, conn, columnsQuery, oid)
	if err != nil {
		return nil, err
	}
	columns := make([]column, len(rows))
	for i, r := range rows {
		columns[i] = column{name: r[0], typ: r[1], builtinType: r[2] == "t", generated: r[3] == "t", catalogXmin: r[5], enumOrBoolean: r[7] == "t"}
		if _, err := fmt.Sscan(r[6], &columns[i].typeOID); err != nil {
			return nil, err
		}
		if columns[i].number, err = strconv.Atoi(r[4]); err != nil {
			return nil, err
		}
	}
	return columns, nil
}

// checkRecoverable fails if reading t has touched a table whose rows the history does not have.
func (s *source) checkRecoverable(ctx context.Context, t *table) error {
	const allowForeign = false
	switch err := session.CheckRecoverable(ctx, s.conn, allowForeign); {
	case err == nil:
		return nil
	case t.partitioned:
		return fmt.Errorf("cannot rescue %s.%s: %w; the other partitions can be rescued by their own names", t.schema, t.name, err)
	default:
		return fmt.Errorf("cannot rescue %s.%s: %w", t.schema, t.name, err)
	}
}

const (
	// lacksQuery describes the parts of table $1 that a copy of its rows does not have.
	lacksQuery = `SELECT 'constraint ' || conname || ': ' || pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = $1::oid
		UNION ALL SELECT 'index: ' || pg_get_indexdef(indexrelid) FROM pg_index
			WHERE indrelid = $1::oid AND NOT EXISTS (SELECT FROM pg_constraint WHERE conindid = indexrelid AND contype <> 'f')
		UNION ALL SELECT format('%s %I: %s', CASE attgenerated WHEN '' THEN 'default of' ELSE 'generated column' END, attname, pg_get_expr(adbin, adrelid))
			FROM pg_attrdef JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE adrelid = $1::oid
		UNION ALL SELECT format('sequence of %I: %s', attname, seqrelid::regclass)
			FROM pg_depend JOIN pg_sequence ON seqrelid = objid JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid)
			WHERE classid = 'pg_class'::regclass AND refclassid = classid AND refobjid = $1::oid
		UNION ALL SELECT format('row security policy %I', polname) FROM pg_policy WHERE polrelid = $1::oid
		UNION ALL SELECT 'trigger: ' || pg_get_triggerdef(oid) FROM pg_trigger WHERE tgrelid = $1::oid AND NOT tgisinternal ORDER BY 1`

	// usedByQuery describes the views and the other tables' foreign keys that refer to table $1.
	usedByQuery = `SELECT format('constraint %I of %s: %s', conname, conrelid::regclass, pg_get_constraintdef(oid))
			FROM pg_constraint WHERE confrelid = $1::oid AND conrelid <> confrelid
		UNION SELECT 'view ' || ev_class::regclass FROM pg_depend JOIN pg_rewrite r ON r.oid = objid
			WHERE classid = 'pg_rewrite'::regclass AND refclassid = 'pg_class'::regclass AND refobjid = $1::oid AND ev_class <> refobjid AND rulename = '_RETURN'
		ORDER BY 1`

	// readersQuery lists the roles that were granted SELECT on all of table $1.
	readersQuery = `SELECT DISTINCT ` + sqlscript.GranteeName + ` FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
		WHERE oid = $1::oid AND privilege_type = 'SELECT' ORDER BY 1`

	// childrenQuery lists the tables that inherit from table $1 at any depth, other than partitions.
	childrenQuery = `WITH RECURSIVE family(oid) AS (SELECT $1::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = family.oid)
		SELECT oid::regclass::text FROM family JOIN pg_class USING (oid) WHERE oid <> $1::oid AND NOT relispartition ORDER BY 1`
)
