package undo

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
)

// traits are the parts of definitions that an undo does not restore. The report names those that differ.
type traits struct {
	query  string
	former map[string]string // by label
}

// traitsQuery takes the names of extensions, and the qualified names of tables. An extension that is not installed has
// the version that a dump would install. The search path is pg_catalog.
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

// readTraits takes a session on a clone from before the loss.
func readTraits(ctx context.Context, conn *pgconn.PgConn, extensions, tables []string) (_ traits, err error) {
	if len(extensions)+len(tables) == 0 {
		return traits{}, nil
	}
	t := traits{query: fmt.Sprintf(traitsQuery, literalList(extensions), literalList(tables))}
	t.former, err = t.read(ctx, conn)
	return t, err
}

func literalList(texts []string) string {
	var list []string
	for _, text := range texts {
		list = append(list, session.Literal(text))
	}
	return commas(list...)
}

func (t traits) read(ctx context.Context, conn *pgconn.PgConn) (map[string]string, error) {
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

// compare returns a note for each trait that differs in the destination, apart from those that are being restored.
func (t traits) compare(ctx context.Context, conn *pgconn.PgConn, restored ...string) (notes []string, _ error) {
	if len(t.former) == 0 {
		return nil, nil
	}
	now, err := t.read(ctx, conn)
	if err != nil {
		return nil, err
	}
	for _, label := range slices.Sorted(maps.Keys(now)) {
		if former, ok := t.former[label]; ok && former != now[label] && !slices.Contains(restored, label) {
			notes = append(notes, fmt.Sprintf("%s is not restored: it was %s, and is %s", label, former, now[label]))
		}
	}
	return notes, nil
}

// readLostTraits reads those of dropped extensions, and of the tables that a load or a new database may have replaced.
func (p *Plan) readLostTraits(ctx context.Context, conn *pgconn.PgConn) (traits, error) {
	var extensions, tables []string
	for _, o := range p.Objects.Destroyed {
		switch {
		case o.Kind == "extension":
			extensions = append(extensions, o.Name)
		case o.Kind == "table" && (p.EmptyNewTables || p.dropped != nil):
			tables = append(tables, o.Schema+"."+o.Name)
		}
	}
	return readTraits(ctx, conn, extensions, tables)
}

// compareTraits follows prepare.
func (o *restoration) compareTraits(db database) error {
	var retyped []string
	for _, t := range o.retyped {
		retyped = append(retyped, "the type of "+o.now[t.id].Label)
	}
	notes, err := o.traits.compare(db.ctx, db.conn, retyped...)
	o.schedule.Notes = append(o.schedule.Notes, notes...)
	return err
}

// compareExtensions takes a clone of the dropped database, and its empty copy.
func (b *Rebuild) compareExtensions(ctx context.Context, from *pgconn.Config, to *pgconn.PgConn) error {
	conn, err := pgconn.ConnectConfig(ctx, from)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	names, err := session.Query(ctx, conn, "SELECT extname FROM pg_extension")
	if err != nil {
		return err
	}
	versions, err := readTraits(ctx, conn, slices.Concat(names...), nil)
	if err != nil {
		return err
	}
	notes, err := versions.compare(ctx, to)
	b.report.Notes = append(b.report.Notes, notes...)
	return err
}
