package apply

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/plan"
)

// This file reverts a change of a column's type that has lost data, such as one from numeric to integer. Otherwise the
// old values would not fit.

// restoredType is a change of type that the program reverts.
type restoredType struct {
	*plan.Retyping
	table string // its name at the destination, as SQL
}

// restoreTypes returns the statements that revert the lossy changes of type in tables whose rows no other transaction
// has written. They convert through text, so that a row that read the same after the change does so again.
func (p *Program) restoreTypes(ctx context.Context, conn *pgconn.PgConn) (sql string, err error) {
	for _, b := range p.batches {
		retypings := p.plan.Restoration.Tables[b.Table].Retypings
		if len(retypings) == 0 || p.plan.Options.Where != "" || !p.plan.SelectsTable(b.Table) {
			continue
		}
		now, err := describe(ctx, conn, b)
		if err != nil {
			return "", err
		}
		var clauses []string
		unwritten := notExists(now.name, "xmin NOT IN "+p.members())
		for _, name := range slices.Sorted(maps.Keys(retypings)) {
			t := retypings[name]
			c := element(now.filter(func(c column) bool { return c.number == int(t.ID.Column) }), 0)
			altered := slices.ContainsFunc(p.plan.Outline.Objects.Altered, func(a *objects.Object) bool { return a.ID == t.ID })
			if p.plan.Restoration.Now[t.ID] == nil || c.typ != t.Column.Type || c.generated || !altered {
				continue
			}
			results, err := conn.Exec(ctx, sqlscript.Converter("pg_temp.everpage_fit", t.Column.OldType, c.typ)+sqlscript.UseDatabasePath+fmt.Sprintf(
				"SELECT attcollation <> '0' AND typcollation <> '0' FROM pg_type y, pg_attribute WHERE y.oid = pg_catalog.to_regtype(%s)::oid AND (attrelid, attnum, attinhcount) = ('%d', %d, 0) "+
					"AND %s AND EXISTS (SELECT FROM pg_catalog.unnest(ARRAY[%s]) v WHERE pg_temp.everpage_fit(v) IS NULL)",
				session.Literal(t.Column.OldType), b.Table.OID, c.number, unwritten, commas(t.Values...))).ReadAll()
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
				p.retyped = append(p.retyped, restoredType{t, now.name})
				clauses = append(clauses, fmt.Sprintf("ALTER %[1]s TYPE %[2]s%[3]s USING (CASE pg_catalog.num_nulls(%[1]s) WHEN 0 THEN %[4]s(%[1]s) END)::%[2]s",
					c.quoted(), t.Column.OldType, c.collate, printFunction))
			}
		}
		if len(clauses) > 0 {
			sql += fmt.Sprintf("%[2]sBEGIN\n    ALTER TABLE %[1]s %[3]s;\nEXCEPTION WHEN lock_not_available THEN RAISE; WHEN OTHERS THEN\n"+
				"    RAISE 'could not restore the column types of %%: %%', %[4]s, SQLERRM USING HINT = %[5]s;\nEND;\n",
				now.name, stillHolds(unwritten, "table or a row"), commas(clauses...), session.Literal(now.name),
				session.Literal("This recovers the table as it was: "+b.RescueCommand()))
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
		if slices.ContainsFunc(s.program.retyped, func(t restoredType) bool { return t.ID.OID == s.Table.OID && int(t.ID.Column) == c.number }) {
			s.now.columns[i].restored = true
			sql = fmt.Sprintf("UPDATE %s SET untouched = (SELECT xmin FROM %s LIMIT 1);\n", s.staged, s.now.from)
		}
	}
	return sql
}
