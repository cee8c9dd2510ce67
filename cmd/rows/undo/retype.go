package undo

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/sqlscript"
)

// retyping is a change of a column's type, with a sample of the values that read differently after it. Where the sample
// misses a loss, the rows that do not fit are conflicts.
type retyping struct {
	id     objects.ID
	table  string // its name, once the change is to be reverted
	column rowchange.Column
	values []string // as literals
	bytes  int
}

func (t *observed) sample(top *rowchange.Table, c *rowchange.Column, old []byte) {
	const maxBytes = 1 << 20
	r := t.retypings[c.Name]
	if r == nil {
		own := element(top.Columns, slices.IndexFunc(top.Columns, func(k rowchange.Column) bool { return k.Name == c.Name && !k.Dropped }))
		r = &retyping{id: objects.ID{Class: objects.Relations, OID: top.OID, Column: int16(own.Number)}, column: *c}
		t.retypings[c.Name] = r
	}
	if r.bytes < maxBytes {
		r.values, r.bytes = append(r.values, session.Literal(string(old))), r.bytes+len(old)+4
	}
}

// restoreTypes returns the statements that revert the lossy changes of type in tables whose rows no other transaction
// has written. They convert through text, so that a row that read the same after the change does so again.
func (o *restoration) restoreTypes(ctx context.Context, conn *pgconn.PgConn) (sql string, err error) {
	o.retyped = nil
	for _, b := range o.plan.batches {
		retypings := o.tables[b.table].retypings
		if len(retypings) == 0 || o.plan.Where != "" || !o.plan.selectsTable(b.table) {
			continue
		}
		now, err := describe(ctx, conn, b)
		if err != nil {
			return "", err
		}
		var clauses []string
		unwritten := notExists(now.name, "xmin NOT IN "+o.plan.members())
		for _, name := range slices.Sorted(maps.Keys(retypings)) {
			t := retypings[name]
			c := element(now.filter(func(c column) bool { return c.number == int(t.id.Column) }), 0)
			altered := slices.ContainsFunc(o.plan.Objects.Altered, func(a *objects.Object) bool { return a.ID == t.id })
			if o.now[t.id] == nil || c.typ != t.column.Type || c.generated || !altered {
				continue
			}
			results, err := conn.Exec(ctx, sqlscript.Converter("pg_temp.everpage_fit", t.column.OldType, c.typ)+sqlscript.UseDatabasePath+fmt.Sprintf(
				"SELECT attcollation <> '0' AND typcollation <> '0' FROM pg_type y, pg_attribute WHERE y.oid = pg_catalog.to_regtype(%s)::oid AND (attrelid, attnum, attinhcount) = ('%d', %d, 0) "+
					"AND %s AND EXISTS (SELECT FROM pg_catalog.unnest(ARRAY[%s]) v WHERE pg_temp.everpage_fit(v) IS NULL)",
				session.Literal(t.column.OldType), b.table.OID, c.number, unwritten, commas(t.values...))).ReadAll()
			if err != nil {
				return "", err
			}
			if err := session.Exec(ctx, conn, sqlscript.UseFixedSettings); err != nil {
				return "", err
			}
			for _, row := range results[len(results)-1].Rows {
				if string(row[0]) != "t" {
					c.collate = ""
				}
				t.table = now.name
				o.retyped = append(o.retyped, t)
				clauses = append(clauses, fmt.Sprintf("ALTER %[1]s TYPE %[2]s%[3]s USING (CASE pg_catalog.num_nulls(%[1]s) WHEN 0 THEN %[4]s(%[1]s) END)::%[2]s",
					c.quoted(), t.column.OldType, c.collate, printFunction))
			}
		}
		if len(clauses) > 0 {
			sql += fmt.Sprintf("%[2]sBEGIN\n    ALTER TABLE %[1]s %[3]s;\nEXCEPTION WHEN lock_not_available THEN RAISE; WHEN OTHERS THEN\n"+
				"    RAISE 'could not restore the column types of %%: %%', %[4]s, SQLERRM USING HINT = %[5]s;\nEND;\n",
				now.name, stillHolds(unwritten, "table or a row"), commas(clauses...), session.Literal(now.name),
				session.Literal("This recovers the table as it was: "+b.rescueCommand()))
		}
	}
	if sql == "" {
		return "", nil
	}
	return createPrinters() + evaluating(sql) + sqlscript.UseFixedSettings, nil
}

// adoptRewrite marks the columns whose types are restored, and returns the statement after which the rewritten rows
// count as untouched.
func (s *step) adoptRewrite() (sql string) {
	for i, c := range s.now.columns {
		if slices.ContainsFunc(s.owner.objects.retyped, func(t *retyping) bool { return t.id.OID == s.table.OID && int(t.id.Column) == c.number }) {
			s.now.columns[i].restored = true
			sql = fmt.Sprintf("UPDATE %s SET untouched = (SELECT xmin FROM %s LIMIT 1);\n", s.staged, s.now.from)
		}
	}
	return sql
}
