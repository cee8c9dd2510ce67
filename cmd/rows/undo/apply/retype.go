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

// restoreTypes returns the statements that revert the lossy changes of type, and sets p.restoredTypes. That affects all
// rows, so the whole table must be selected, and no other transaction may have written any of them.
func (p *Program) restoreTypes(ctx context.Context, conn *pgconn.PgConn) (sql string, _ error) {
	for _, b := range p.batches {
		statements, err := p.restoreTypesOf(database{ctx, conn}, b)
		if err != nil {
			return "", err
		}
		sql += statements
	}
	if sql == "" {
		return "", nil
	}
	return createPrinters() + withExpressionSettings(sql) + sqlscript.UseFixedSettings, nil
}

// restoreTypesOf is restoreTypes for one table. It considers the columns that the transactions altered, and that still
// have the type which they got then. The change rewrote all rows, so the table is unwritten as long as each xmin is one
// of the transactions'. The statements check that again under the lock.
func (p *Program) restoreTypesOf(db database, b *plan.Batch) (string, error) {
	retypings := p.plan.Restoration.Tables[b.Table].Retypings
	if len(retypings) == 0 || p.plan.Options.Where != "" || !p.plan.SelectsTable(b.Table) {
		return "", nil
	}
	now, err := describeTable(db.ctx, db.conn, b)
	if err != nil {
		return "", err
	}
	var clauses []string
	unwritten := notExists(now.name, "xmin NOT IN "+p.undoneXIDs())
	for _, name := range slices.Sorted(maps.Keys(retypings)) {
		t := retypings[name]
		c := elementOrZero(now.filter(func(c column) bool { return c.number == int(t.ID.Column) }), 0)
		altered := slices.ContainsFunc(p.plan.Outline.Objects.Altered, func(a *objects.Object) bool { return a.ID == t.ID })
		// Restoration.CurrentObjects has the objects at the history's end. Column.Type is the type after the transactions.
		stands := p.plan.Restoration.CurrentObjects[t.ID] != nil && c.typ == t.Column.Type
		if !altered || !stands || c.generated {
			continue
		}
		clause, err := restoringClause(db, t, c, unwritten)
		if err != nil {
			return "", err
		}
		if clause != "" {
			p.restoredTypes = append(p.restoredTypes, restoredType{t, now.name})
			clauses = append(clauses, clause)
		}
	}
	if len(clauses) == 0 {
		return "", nil
	}
	hint := "This recovers the table as it was: " + b.RescueCommand()
	return requireUnchanged(unwritten, "table or a row") + fmt.Sprintf(`BEGIN
    ALTER TABLE %s %s;
EXCEPTION
    WHEN lock_not_available THEN RAISE;
    WHEN OTHERS THEN RAISE 'could not restore the column types of %%: %%', %s, SQLERRM USING HINT = %s;
END;
`, now.name, commas(clauses...), session.Literal(now.name), session.Literal(hint)), nil
}

// restoringClause returns the clause of ALTER TABLE that gives a column its old type. It converts through text, so that a
// row that read the same after the change does so again.
//
// The result is empty unless the old type exists, the column is not inherited, the condition unwritten holds, and one of
// the sampled values does not fit the present type.
func restoringClause(db database, t *plan.Retyping, c column, unwritten string) (string, error) {
	// t.Values samples the old values that read differently after the change. everpage_fit returns NULL for a value
	// that the present type cannot hold unchanged.
	query := fmt.Sprintf(`SELECT attcollation <> '0' AND typcollation <> '0' AS keeps_collation
FROM pg_type y, pg_attribute
WHERE y.oid = pg_catalog.to_regtype(%s)::oid
    AND (attrelid, attnum, attinhcount) = ('%d', %d, 0)
    AND %s
    AND EXISTS (SELECT FROM pg_catalog.unnest(ARRAY[%s]) v WHERE pg_temp.everpage_fit(v) IS NULL)`,
		session.Literal(t.Column.OldType), t.ID.OID, c.number, unwritten, commas(t.Values...))
	if err := db.exec(sqlscript.Converter("pg_temp.everpage_fit", t.Column.OldType, c.typ) + sqlscript.UseDatabasePath); err != nil {
		return "", err
	}
	rows, err := session.Query(db.ctx, db.conn, query)
	if err != nil {
		return "", err
	}
	if err := db.exec(sqlscript.UseFixedSettings); err != nil {
		return "", err
	}
	if len(rows) == 0 {
		return "", nil
	}
	typ := t.Column.OldType
	if keepsCollation := rows[0][0] == "t"; keepsCollation {
		typ += c.collate
	}
	text := fmt.Sprintf("CASE pg_catalog.num_nulls(%[1]s) WHEN 0 THEN %[2]s(%[1]s) END", c.quoted(), printFunction)
	return fmt.Sprintf("ALTER %s TYPE %s USING (%s)::%s", c.quoted(), typ, text, t.Column.OldType), nil
}

// expectXminOfRetyping marks the columns whose types are restored. That rewrites the table and gives all rows one new
// xmin, so it returns the statement that makes the staged rows expect this xmin.
func (s *step) expectXminOfRetyping() (sql string) {
	for i, c := range s.dest.columns {
		if slices.ContainsFunc(s.program.restoredTypes, func(t restoredType) bool { return t.ID.OID == s.Table.OID && int(t.ID.Column) == c.number }) {
			s.dest.columns[i].restoredByDDL = true
			sql = fmt.Sprintf("UPDATE %s SET untouched = (SELECT xmin FROM %s LIMIT 1);\n", s.staged, s.dest.fromItem)
		}
	}
	return sql
}
