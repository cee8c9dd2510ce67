package rowtest

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// row maps the names of columns to their text. NULL columns are absent.
type row map[string]string

func (r *row) UnmarshalJSON(data []byte) error {
	var values map[string]*string
	if err := json.Unmarshal(data, &values); err != nil || values == nil {
		return err
	}
	*r = row{}
	for name, v := range values {
		if v != nil {
			(*r)[name] = *v
		}
	}
	return nil
}

// key returns a text that only equal rows share.
func (r row) key() string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(r)) {
		b.WriteString(" " + name + "=" + strconv.Quote(r[name]))
	}
	return b.String()
}

// table is the whole content of an ordinary table or a partition.
type table struct {
	name, root string // qualified; a table that is not a partition is its own root
	rootOID    string
	columns    map[string]string // names by number
	key        []string          // the numbers of the primary key's columns
	rows       []row
}

// content is every readable table of the database, by OID.
type content map[string]*table

// readContent reads all tables of a clone.
func readContent(ctx context.Context, uri string) (content, error) {
	conn, err := connect(ctx, uri)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	prepared, err := query(ctx, conn, "select format('rollback prepared %L', gid) from pg_prepared_xacts")
	if err != nil {
		return nil, err
	}
	for _, sql := range prepared { // they hold locks
		if _, err := query(ctx, conn, string(sql[0])); err != nil {
			return nil, err
		}
	}
	tables, err := query(ctx, conn, `set search_path = pg_catalog;
		select c.oid, c.oid::regclass, root, root::oid, (select indkey from pg_index where indrelid = c.oid and indisprimary)
		from pg_class c join pg_am a on a.oid = relam, coalesce(pg_partition_root(c.oid), c.oid::regclass) root
		where c.oid >= 16384 and relkind = 'r' and relpersistence = 'p' and amname = 'heap'`)
	if err != nil {
		return nil, err
	}
	all := content{}
	for _, f := range tables {
		t := &table{name: string(f[1]), root: string(f[2]), rootOID: string(f[3]), key: strings.Fields(string(f[4]))}
		if err := t.read(ctx, conn, string(f[0])); err != nil {
			return nil, fmt.Errorf("%s: %w", t.name, err)
		}
		all[string(f[0])] = t
	}
	return all, nil
}

func (t *table) read(ctx context.Context, conn *pgconn.PgConn, oid string) error {
	columns, err := query(ctx, conn, "select attnum, attname from pg_attribute where attrelid = "+oid+" and attnum > 0 and not attisdropped order by 1")
	if err != nil {
		return err
	}
	t.columns = map[string]string{}
	for _, c := range columns {
		t.columns[string(c[0])] = string(c[1])
	}
	rows, err := query(ctx, conn, "select * from only "+t.name)
	for _, values := range rows {
		r := row{}
		for i, v := range values {
			if v != nil {
				r[string(columns[i][1])] = string(v)
			}
		}
		t.rows = append(t.rows, r)
	}
	return err
}

// under returns the tables whose rows a query of the given table shows. It may have been a partition at this time.
func (c content) under(rootOID string) content {
	part := maps.Clone(c)
	maps.DeleteFunc(part, func(oid string, t *table) bool { return t.rootOID != rootOID && oid != rootOID })
	return part
}

// definedAs returns the rows of c under the definitions of an earlier content, without the DDL that an undo keeps.
// Restored tables and columns are found by name.
func (c content) definedAs(earlier content) content {
	byName, out := map[string]*table{}, content{}
	for _, t := range c {
		byName[t.name] = t
	}
	for oid, old := range earlier {
		now, t := cmp.Or(c[oid], byName[old.name]), *old
		if now == nil {
			continue
		}
		t.rows, out[oid] = nil, &t
		for _, r := range now.rows {
			projected := row{}
			for number, name := range old.columns {
				current := name
				if c[oid] != nil {
					current = cmp.Or(now.columns[number], name)
				}
				if value, ok := r[current]; ok {
					projected[name] = value
				}
			}
			t.rows = append(t.rows, projected)
		}
	}
	return out
}

// share makes c refer to the tables of other that are equal to its own, which saves memory and comparisons.
func (c content) share(other content) {
	for oid, t := range c {
		if o := other[oid]; o != nil && o.name == t.name && o.root == t.root && maps.Equal(o.columns, t.columns) &&
			slices.Equal(o.key, t.key) && slices.EqualFunc(o.rows, t.rows, maps.Equal) {
			c[oid] = o
		}
	}
}
