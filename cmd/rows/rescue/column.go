package rescue

import (
	"context"
	_ "embed"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/trace/reference"
	"everpage/cmd/rows/trace/rowtrace"
)

// This file has the course of --column. It stages the old keys and values, adds the columns to the target, has
// fillcolumns.sql check and update the rows, and reports those that have no counterpart.
//
// A value must not go to a row that has only taken the key of its own. So an old row that may have given up its key is a
// suspect, and is staged with evidence by which the destination can recognize it. In the SQL, p is a row of the source, s
// a staged row, and t a row of the target.

// Unmatched counts rows that have no counterpart with the same key.
type Unmatched struct {
	Rows int64    `json:"rows"`
	Keys []string `json:"keys"` // of the first ten, such as (id)=(7)
}

// columnRestorer adds dropped columns to a table, and gives each row the values of the source's row with the same key.
// A column that has the name of a dropped one is its successor, and receives the values instead.
type columnRestorer struct {
	*job
	typed        []string // the columns, as the user named them
	key, dropped []column // those that match old and new rows, and those to restore
	equals       []string // the operator that compares each column of the key
	others       []column // neither in the key nor dropped
	unverified   bool     // without the history, any row may have given up its key

	// followed names the rescued columns that the history follows into a successor. doubts has for each the reason why
	// its old values do not fit there, or an empty text.
	followed, doubts []string
}

// prepare divides the columns of the source's table into the dropped ones, a key, and the others.
func (c *columnRestorer) prepare(ctx context.Context, from *source, _ string) (err error) {
	c.source = from
	if c.table, err = from.describe(ctx, c.Table); err != nil {
		return err
	}
	t := c.table
	if c.As == "" {
		c.As = t.name
	} else if err := c.chooseName(ctx); err != nil {
		return err
	}
	if len(t.inheritanceChildren) > 0 {
		return fmt.Errorf("no key identifies the rows of %s.%s and of the tables that inherit from it: rescue them into new tables and merge manually", t.schema, t.name)
	}
	// These lists of the report describe the whole table. addColumn adds what concerns the rescued columns.
	t.needs, t.lacks, t.usedBy = nil, nil, nil
	for _, typed := range c.typed {
		if err := c.addColumn(ctx, typed); err != nil {
			return err
		}
	}
	dropped := rawNames(c.dropped)
	found, err := session.Query(ctx, from.conn, fmt.Sprintf(keyQuery, sqlscript.Literals(dropped)), t.oid)
	if err != nil {
		return err
	}
	if len(found) == 0 {
		return fmt.Errorf("table %s.%s had no primary key, and no unique key of NOT NULL columns, apart from the rescued columns: rescue it into a new table and merge manually", t.schema, t.name)
	}
	for _, row := range found {
		c.equals = append(c.equals, row[1])
		c.key = append(c.key, t.columns[slices.IndexFunc(t.columns, func(k column) bool { return k.name == row[0] })])
	}
	key := rawNames(c.key)
	c.others = slices.DeleteFunc(t.columns, func(k column) bool { return slices.Contains(key, k.name) || slices.Contains(dropped, k.name) })
	t.columns = c.dropped // only their large objects are copied
	return nil
}

// addColumn adds a column to c.dropped, with its collation as a part of its type. Its name is quoted as in SQL where
// needed.
func (c *columnRestorer) addColumn(ctx context.Context, typed string) error {
	t := c.table
	name, err := session.Encode(ctx, c.source.conn, typed)
	if err != nil {
		return err
	}
	rows, err := session.Query(ctx, c.source.conn, `SELECT attname, attnum, CASE WHEN attcollation <> typcollation THEN ' COLLATE ' || attcollation::regcollation END
		FROM pg_attribute JOIN pg_type t ON t.oid = atttypid WHERE attrelid = $1::oid AND attnum > 0 AND NOT attisdropped AND ARRAY[attname::text] = parse_ident($2)`, t.oid, name)
	if err != nil {
		return err
	}
	if len(rows) == 0 {
		return &absentError{"column " + typed + " of table " + c.Table, typed}
	}
	found := t.columns[slices.IndexFunc(t.columns, func(k column) bool { return k.name == rows[0][0] })]
	if !found.builtinType {
		t.needs = append(t.needs, "type "+found.typ)
	}
	found.typ += rows[0][2]
	if !slices.Contains(c.dropped, found) {
		c.dropped = append(c.dropped, found)
	}
	lacks, err := firstColumn(session.Query(ctx, c.source.conn, columnLacksQuery, t.oid, rows[0][1]))
	t.lacks = append(t.lacks, lacks...)
	return err
}

func (c *columnRestorer) load(ctx context.Context) (*Result, error) {
	if err := c.job.load(ctx, func() error { return c.update(ctx) }); err != nil {
		return nil, err
	}
	result := c.report()
	result.Columns = rawNames(c.dropped)
	return &result, nil
}

// evidenceColumns tell whether the target's row with the key of a suspect is the same row:
//
//   - everpage_others has the suspect's other values. If all are equal, it is. This is NULL for a row that is no suspect.
//   - everpage_xmin is set if the history is incomplete. A row that still has this xmin has not been written since.
//   - everpage_unidentified says that the suspect may live on under another key. Neither of the above counts then.
var evidenceColumns = []column{
	{name: "everpage_others", typ: "text[]"},
	{name: "everpage_unidentified", typ: "boolean"},
	{name: "everpage_xmin", typ: "xid"},
}

// stage copies the keys, the rescued values and the evidence.
func (c *columnRestorer) stage(ctx context.Context) error {
	holders, later, err := c.traceKeys(ctx, keyQuestion{table: c.table.oid, key: rawNames(c.key), keep: everLostKey})
	if err != nil {
		return err
	}
	// KeyRegained means that a row has returned with equal values.
	c.unverified = !later.complete && !c.TrustKeys
	suspect := "NOT " + reference.Has(rowtrace.KeyKept, rowtrace.KeyRegained)
	if len(c.others) == 0 { // any row with its key would look as if it had returned
		suspect = "NOT " + reference.Has(rowtrace.KeyKept)
	}
	xmin := "NULL"
	if c.unverified {
		suspect = "true"
		xmin = "p.xmin"
	}
	var others []string
	for _, other := range c.others {
		others = append(others, "p."+other.quoted()+"::pg_catalog.text")
	}
	query := fmt.Sprintf("SELECT %s, CASE WHEN %s THEN ARRAY[%s]::pg_catalog.text[] END, %s, %s FROM %s p %s",
		fields("p", slices.Concat(c.key, c.dropped)), suspect, strings.Join(others, ", "), reference.Unidentified, xmin,
		c.table.fromItem(), holders.Join())
	copied := slices.Concat(c.key, c.dropped, evidenceColumns)
	create := fmt.Sprintf("CREATE TEMPORARY TABLE %s (%s,\n    everpage_conflict boolean\n) ON COMMIT DROP", staged, definitions(copied))
	if err := c.sink.exec(ctx, create); err != nil {
		return err
	}
	if err := c.checkTypes(ctx, staged); err != nil {
		return err
	}
	c.result.Rows, err = c.copyQuery(ctx, staged, copied, query)
	return err
}

// checkTypes fails if a table of the destination would misread the keys or the rescued values.
func (c *columnRestorer) checkTypes(ctx context.Context, table string) error {
	columns := slices.Concat(c.key, c.dropped)
	return c.refuseMisread(ctx, table, columns, columns)
}

// followColumns asks the history whether migrations have converted the values that the successors have.
func (c *columnRestorer) followColumns(ctx context.Context) error {
	mappings, _, err := c.readMappings(ctx, c.table.oid)
	if err != nil {
		return err
	}
	for _, m := range mappings {
		if m.Today != m.Old || !slices.Contains(rawNames(c.dropped), m.Old) {
			continue
		}
		reason := ""
		if len(m.Doubts) > 0 {
			reason = m.Doubts[0].Reason
		}
		for _, doubt := range m.Unconfirmed {
			c.note(fmt.Sprintf("transaction %d rewrote or replaced column %s; old values are only cast", doubt.Commit.XID, m.Today))
		}
		c.followed = append(c.followed, m.Today)
		c.doubts = append(c.doubts, reason)
	}
	return nil
}

func (c *columnRestorer) update(ctx context.Context) error {
	if err := c.followColumns(ctx); err != nil {
		return err
	}
	if err := c.stage(ctx); err != nil {
		return err
	}
	if err := c.sink.exec(ctx, c.addStatements()); err != nil {
		return err
	}
	if err := c.sink.exec(ctx, checkColumns(c.target(), c.key, "it is a part of the key, so rescue into a new table and merge manually")); err != nil {
		return err
	}
	if err := c.checkTypes(ctx, c.target()); err != nil {
		return err
	}
	err := c.underComparisonSettings(ctx, func() error {
		if err := c.sink.exec(ctx, c.fillStatement()); err != nil {
			return err
		}
		return c.countRows(ctx)
	})
	if err != nil {
		return err
	}
	return c.advanceSequences(ctx, "SELECT "+strings.Join(quotedNames(c.dropped), ", ")+" FROM "+staged)
}

// addStatements lock the target, and add the columns that have no successor.
func (c *columnRestorer) addStatements() string {
	var additions []string
	for _, d := range c.dropped {
		additions = append(additions, "ADD COLUMN IF NOT EXISTS "+d.quoted()+" "+d.typ)
	}
	sql := fmt.Sprintf(lockTarget, c.target(), session.Literal(c.target()))
	sql += sqlscript.UseDatabaseOutput + "ALTER TABLE " + c.target() + " " + strings.Join(additions, ", ") + ";\n"
	return sql + sqlscript.UseFixedSettings + "SET CONSTRAINTS ALL IMMEDIATE"
}

// sameKey tests whether row t of the target has the key of staged row s.
func (c *columnRestorer) sameKey() string {
	var tests []string
	for i, k := range c.key {
		tests = append(tests, "t."+k.quoted()+" "+c.equals[i]+" s."+k.quoted())
	}
	return strings.Join(tests, " AND ")
}

//go:embed fillcolumns.sql
var fillColumns string

// fillStatement returns the block that checks and updates the rows. It sets everpage_conflict in each staged row whose
// counterpart may be another row, or has a newer value in a successor column. fillcolumns.sql describes the parameters.
func (c *columnRestorer) fillStatement() string {
	var restore, keep, keyNumbers []string
	for _, d := range c.dropped {
		restore = append(restore, d.quoted()+" = s."+d.quoted())
		keep = append(keep, d.quoted()+" = t."+d.quoted())
	}
	for _, k := range c.key {
		keyNumbers = append(keyNumbers, strconv.Itoa(k.number))
	}
	update := fmt.Sprintf("UPDATE %s t SET %s FROM %s s WHERE %s", c.target(), strings.Join(restore, ", "), staged, c.sameKey())
	taken := "have taken the keys of other rows"
	if c.unverified {
		taken = "were written since (" + trustAdvice + ")"
	}
	parameters := strings.NewReplacer(
		"{target}", session.Literal(c.target()),
		"{original}", session.Literal(c.table.oid),
		"{key_names}", sqlscript.Literals(rawNames(c.key)),
		"{key_numbers}", strings.Join(keyNumbers, ", "),
		"{key_list}", session.Literal(fields("t", c.key)),
		"{columns}", sqlscript.Literals(rawNames(c.dropped)),
		"{others}", sqlscript.Literals(rawNames(c.others)),
		"{followed}", sqlscript.Literals(c.followed),
		"{doubts}", sqlscript.Literals(c.doubts),
		"{same_key}", session.Literal(c.sameKey()),
		"{keep}", session.Literal(strings.Join(keep, ", ")),
		"{fill}", session.Literal(sqlscript.UnderDatabaseSettings(update)+useComparisonSettings),
		"{skip_conflicts}", strconv.FormatBool(c.SkipConflicts),
		"{taken}", session.Literal(taken),
		"{firing}", firingModes,
	)
	return sqlscript.Do(parameters.Replace(fillColumns))
}

// countRows completes the result. A script prints the rows without a counterpart instead.
func (c *columnRestorer) countRows(ctx context.Context) error {
	const added, deleted = "added since", "deleted since"
	prefix := session.Literal("(" + strings.Join(rawNames(c.key), ", ") + ")=")
	unmatched := func(kind, from, other string) string {
		return fmt.Sprintf(unmatchedQuery, kind, prefix, strings.Join(quotedNames(c.key), ", "), from, other, c.sameKey())
	}
	today, past := c.target()+" t", staged+" s"
	rows, err := c.sink.query(ctx, unmatched(added, today, past)+"\nUNION ALL\n"+unmatched(deleted, past, today))
	if err != nil || !c.sink.connected() {
		return err
	}
	c.result.AddedSince = &Unmatched{}
	c.result.DeletedSince = &Unmatched{}
	for _, r := range rows {
		u := c.result.AddedSince
		if r[0] == deleted {
			u = c.result.DeletedSince
		}
		if u.Rows, err = strconv.ParseInt(r[1], 10, 64); err != nil {
			return err
		}
		u.Keys = append(u.Keys, r[2])
	}
	rows, err = c.sink.query(ctx, "SELECT pg_catalog.count(everpage_conflict) FROM "+staged)
	if err != nil {
		return err
	}
	if c.result.Skipped, err = strconv.ParseInt(rows[0][0], 10, 64); err != nil {
		return err
	}
	c.result.Rows -= c.result.DeletedSince.Rows + c.result.Skipped
	return nil
}

const (
	// lockTarget takes a table's name, plain and as a literal. It records which columns the table has already.
	lockTarget = `ANALYZE ` + staged + `;
LOCK TABLE %s;
CREATE TEMPORARY TABLE everpage_existing ON COMMIT DROP AS SELECT attname FROM pg_attribute WHERE attrelid = %s::regclass;
`

	// keyQuery returns the columns and operators of the primary key, or else of another key that identifies every row.
	// It takes the names of the columns that the key must not have.
	//
	// The table is $1. Each operator is the equality of the index's operator class, which is B-tree strategy 3.
	keyQuery = `
	WITH keys AS (
	    SELECT indexrelid, indisprimary, (indkey::int2[])[0:indnkeyatts - 1] AS columns, indclass
	    FROM pg_index
	    WHERE indrelid = $1::oid AND indisunique AND indisvalid AND indpred IS NULL AND indexprs IS NULL),
	chosen AS (
	    SELECT * FROM keys
	    WHERE NOT EXISTS (
	        SELECT FROM pg_attribute
	        WHERE attrelid = $1::oid AND attnum = ANY (columns)
	          AND (NOT ` + sqlscript.NotNull + ` OR attname = ANY (ARRAY[%s]::name[])))
	    ORDER BY indisprimary DESC, indexrelid LIMIT 1)
	SELECT attname, min('OPERATOR(' || oprnamespace::regnamespace || '.' || oprname || ')')
	FROM chosen
	CROSS JOIN unnest(columns, indclass::oid[]) WITH ORDINALITY k (attnum, class, n)
	JOIN pg_opclass c ON c.oid = class
	JOIN pg_amop ON (amopfamily, amoplefttype, amoprighttype, amopstrategy) = (opcfamily, opcintype, opcintype, 3)
	JOIN pg_operator o ON o.oid = amopopr
	JOIN pg_attribute USING (attnum)
	WHERE attrelid = $1::oid
	GROUP BY attname ORDER BY min(n)`

	// columnLacksQuery describes what belonged to column $2 of table $1 or depended on it, and is not restored.
	columnLacksQuery = `SELECT CASE classid
			WHEN 'pg_attrdef'::regclass THEN (SELECT pg_describe_object(classid, objid, 0) || ': ' || pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE oid = objid)
			WHEN 'pg_constraint'::regclass THEN pg_describe_object(classid, objid, 0) || ': ' || pg_get_constraintdef(objid)
			WHEN 'pg_class'::regclass THEN coalesce('index: ' || pg_get_indexdef(objid), pg_describe_object(classid, objid, objsubid))
			ELSE pg_describe_object(classid, objid, objsubid) END
		FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND refobjid = $1::oid AND refobjsubid = $2::int
		UNION SELECT format('%s of %I', what, attname) FROM pg_attribute,
			LATERAL (VALUES ('NOT NULL', attnotnull), ('the privileges', attacl IS NOT NULL), ('the comment', col_description(attrelid, attnum) IS NOT NULL)) v (what, had)
			WHERE attrelid = $1::oid AND attnum = $2::int AND had
		ORDER BY 1`

	// unmatchedQuery returns the first ten keys that one table has and another lacks, each with the number of all.
	//
	// It takes a label, the prefix of a printed key, the key's columns, the two tables, and the condition that joins
	// them.
	unmatchedQuery = `(SELECT '%s' AS without_counterpart, pg_catalog.count(*) OVER () AS total, %s || ROW(%[3]s)::pg_catalog.text AS key
    FROM %[4]s WHERE NOT EXISTS (SELECT FROM %[5]s WHERE %[6]s) ORDER BY ROW(%[3]s) LIMIT 10)`
)
