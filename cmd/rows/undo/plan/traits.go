package plan

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
)

// This file reads the parts of dropped definitions that an undo does not restore: the versions of extensions, and the
// columns, constraints and indexes of tables that may have been created again in another form.

// Traits are the parts of definitions that an undo does not restore. The report names those that differ.
type Traits struct {
	query  string            // traitsQuery with its arguments
	Former map[string]string // the values before the loss, by label
}

// traitsQuery takes the names of extensions, and the qualified names of tables. An extension that is not installed has
// the version that a dump would install. The search path is pg_catalog.
//
// It returns a label and a value for each trait, such as "the type of column a of table public.t" and "integer".
const traitsQuery = `WITH t AS (
		SELECT c.oid, ' of table ' || c.oid::regclass::text AS suffix FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
		WHERE nspname || '.' || relname = ANY (ARRAY[%[2]s]::text[]))
	SELECT format('the version of extension %%I', name), version COLLATE "C" FROM (
			SELECT extname, extversion FROM pg_extension
			UNION ALL SELECT name, default_version FROM pg_available_extensions WHERE installed_version IS NULL
		) e (name, version) WHERE name = ANY (ARRAY[%[1]s]::name[])
	UNION ALL SELECT format('the %%s of column %%I%%s', trait, attname, suffix), value
		FROM t JOIN pg_attribute ON attrelid = t.oid AND attnum > 0 AND NOT attisdropped, LATERAL (VALUES
			('type', format_type(atttypid, atttypmod)),
			('nullability', CASE WHEN attnotnull THEN 'NOT NULL' ELSE 'nullable' END)) v (trait, value)
	UNION ALL SELECT format('constraint %%I%%s', conname, suffix), pg_get_constraintdef(k.oid)
		FROM t JOIN pg_constraint k ON conrelid = t.oid AND contype <> 'n' AND conparentid = 0
	UNION ALL SELECT format('index %%I%%s', relname, suffix), pg_get_indexdef(i.oid)
		FROM t JOIN pg_index ON indrelid = t.oid JOIN pg_class i ON i.oid = indexrelid`

// ReadTraits reads the traits of some extensions and tables. conn is a session on a clone from before the loss. Either
// list may be nil.
func ReadTraits(ctx context.Context, conn *pgconn.PgConn, extensions, tables []string) (_ Traits, err error) {
	if len(extensions)+len(tables) == 0 {
		return Traits{}, nil
	}
	t := Traits{query: fmt.Sprintf(traitsQuery, literalList(extensions), literalList(tables))}
	t.Former, err = t.Read(ctx, conn)
	return t, err
}

func literalList(texts []string) string {
	var list []string
	for _, text := range texts {
		list = append(list, session.Literal(text))
	}
	return strings.Join(list, ", ")
}

// Read returns the traits of the same extensions and tables in another session, by label.
func (t Traits) Read(ctx context.Context, conn *pgconn.PgConn) (map[string]string, error) {
	rows, err := session.Query(ctx, conn, t.query)
	if err != nil {
		return nil, err
	}
	values := map[string]string{}
	for _, row := range rows {
		values[row[0]] = row[1]
	}
	return values, nil
}

// readLostTraits reads the traits of dropped extensions, and of the tables that a load or a new database may have
// replaced.
func (p *Plan) readLostTraits(ctx context.Context, conn *pgconn.PgConn) (Traits, error) {
	var extensions, tables []string
	for _, o := range p.Outline.Objects.Destroyed {
		switch {
		case o.Kind == "extension":
			extensions = append(extensions, o.Name)
		case o.Kind == "table" && (p.Options.EmptyNewTables || p.Outline.dropsDatabase()):
			tables = append(tables, o.Schema+"."+o.Name)
		}
	}
	return ReadTraits(ctx, conn, extensions, tables)
}
