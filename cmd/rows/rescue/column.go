package rescue

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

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
	key, dropped []column
	equals       []string // the operator that compares each column of the key
	others       []column
	unverified   bool // without the history, any row may have given up its key
}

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
	if len(t.children) > 0 {
		return fmt.Errorf("no key identifies the rows of %s.%s and of the tables that inherit from it: rescue them into new tables and merge manually", t.schema, t.name)
	}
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

// addColumn looks up a column, whose name is quoted as in SQL where needed.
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
		return &absentError{"column " + typed + " of table " + c.Table}
	}
	found := t.columns[slices.IndexFunc(t.columns, func(k column) bool { return k.name == rows[0][0] })]
	if !found.builtin {
		t.needs = append(t.needs, "type "+found.typ)
	}
	if found.typ += rows[0][2]; !slices.Contains(c.dropped, found) {
		c.dropped = append(c.dropped, found)
	}
	lacks, err := firsts(session.Query(ctx, c.source.conn, columnLacksQuery, t.oid, rows[0][1]))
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

// stage copies the keys and the rescued values. A row that has given up its key also gets the texts of its other values,
// followed by its xmin if that is only suspected, or by 'moved' if it may live on under another key.
func (c *columnRestorer) stage(ctx context.Context) error {
	key, err := firsts(session.Query(ctx, c.source.conn, "SELECT ARRAY["+sqlscript.Literals(rawNames(c.key))+"]"))
	if err != nil {
		return err
	}
	vacancies, err := c.findVacancies(ctx, c.table.oid, key[0], "true")
	if err != nil {
		return err
	}
	xmin := "NULL"
	c.unverified = vacancies.files == nil && !c.TrustKeys
	if c.unverified {
		vacancies.condition, xmin = "true", "p.xmin::pg_catalog.text"
	}
	xmin = fmt.Sprintf("CASE WHEN %s THEN 'moved' ELSE %s END", cmp.Or(vacancies.unidentified, "false"), xmin)
	copied := slices.Concat(c.key, c.dropped)
	query := fmt.Sprintf("SELECT %s, CASE WHEN %s THEN ARRAY[%s]::pg_catalog.text[] END FROM %s p", strings.Join(names(copied), ", "),
		cmp.Or(vacancies.condition, "false"), strings.Join(append(names(c.others), xmin), "::pg_catalog.text, "), rowsOf(c.table.quoted(), c.table.partitioned))
	copied = append(copied, column{name: "everpage_vacated", typ: "text[]"})
	if err := c.sink.exec(ctx, fmt.Sprintf("CREATE TEMPORARY TABLE %s (%s,\n    everpage_conflict boolean\n) ON COMMIT DROP", staged, definitions(copied))); err != nil {
		return err
	}
	c.result.Rows, err = c.copyQuery(ctx, staged, copied, query)
	return err
}

func (c *columnRestorer) update(ctx context.Context) (err error) {
	if err := c.stage(ctx); err != nil {
		return err
	}
	var add, set, same, key, dropped, keep []string
	for _, d := range c.dropped {
		add, set = append(add, "ADD COLUMN IF NOT EXISTS "+d.quoted()+" "+d.typ), append(set, d.quoted()+" = s."+d.quoted())
		dropped, keep = append(dropped, d.name), append(keep, d.quoted()+" = t."+d.quoted())
	}
	for i, k := range c.key {
		same, key = append(same, "t."+k.quoted()+" "+c.equals[i]+" s."+k.quoted()), append(key, k.name)
	}
	match, keyColumns := strings.Join(same, " AND "), strings.Join(names(c.key), ", ")
	// The table is locked from here on.
	err = c.sink.exec(ctx, fmt.Sprintf(lockTarget, c.target(), session.Literal(c.target()))+
		sqlscript.UseDatabaseOutput+"ALTER TABLE "+c.target()+" "+strings.Join(add, ", ")+";\n"+sqlscript.UseFixedSettings+"SET CONSTRAINTS ALL IMMEDIATE")
	if err != nil {
		return err
	}
	if err := c.sink.exec(ctx, checkColumns(c.target(), c.key, "it is a part of the key, so rescue into a new table and merge manually")); err != nil {
		return err
	}
	unmatched := func(kind, from, other string) string {
		return fmt.Sprintf(unmatchedQuery, kind, session.Literal("("+strings.Join(key, ", ")+")="), keyColumns, from, other, match)
	}
	err = c.onRows(ctx, func() error {
		err := c.sink.exec(ctx, sqlscript.Do(fmt.Sprintf(updateColumns, sqlscript.Literals([]string{
			c.target(),
			fmt.Sprintf("SELECT ROW(%[1]s)::pg_catalog.text FROM %[2]s t WHERE EXISTS (SELECT FROM %[3]s s WHERE %[4]s) GROUP BY %[1]s HAVING pg_catalog.count(*) > 1 LIMIT 1",
				keyColumns, c.target(), staged, match),
			fmt.Sprintf("SELECT FROM %s t JOIN %s s ON %s GROUP BY t.tableoid, t.ctid HAVING pg_catalog.count(*) > 1 LIMIT 1", c.target(), staged, match),
			sqlscript.UnderDatabaseSettings(fmt.Sprintf("UPDATE %s t SET %s FROM %s s WHERE %s", c.target(), strings.Join(set, ", "), staged, match)) + useComparisonSettings,
			match, strings.Join(keep, ", "),
		}), sqlscript.Literals(dropped), sqlscript.Literals(rawNames(c.others)), c.SkipConflicts, c.unverified)))
		if err != nil {
			return err
		}
		rows, err := c.sink.query(ctx, unmatched("added since", c.target()+" t", staged+" s")+"\nUNION ALL\n"+unmatched("deleted since", staged+" s", c.target()+" t"))
		if err != nil || !c.sink.connected() {
			return err
		}
		added, deleted := &Unmatched{Keys: []string{}}, &Unmatched{Keys: []string{}}
		for _, r := range rows {
			u := map[string]*Unmatched{"added since": added, "deleted since": deleted}[r[0]]
			if u.Rows, err = strconv.ParseInt(r[1], 10, 64); err != nil {
				return err
			}
			u.Keys = append(u.Keys, r[2])
		}
		if rows, err = c.sink.query(ctx, "SELECT pg_catalog.count(everpage_conflict) FROM "+staged); err != nil {
			return err
		}
		c.result.Skipped, err = strconv.ParseInt(rows[0][0], 10, 64)
		c.result.Rows, c.result.AddedSince, c.result.DeletedSince = c.result.Rows-deleted.Rows-c.result.Skipped, added, deleted
		return err
	})
	if err != nil {
		return err
	}
	return c.advanceSequences(ctx, "SELECT "+strings.Join(names(c.dropped), ", ")+" FROM "+staged)
}

const (
	// lockTarget takes a table's name, plain and as a literal. It records which columns the table has already.
	lockTarget = `ANALYZE ` + staged + `;
LOCK TABLE %s;
CREATE TEMPORARY TABLE everpage_existing ON COMMIT DROP AS SELECT attname FROM pg_attribute WHERE attrelid = %s::regclass;
`

	// keyQuery returns the columns and operators of the primary key, or else of another key that identifies every row.
	// It takes the names of the columns that the key must not have.
	keyQuery = `WITH keys AS (SELECT indexrelid, indisprimary, (indkey::int2[])[0:indnkeyatts - 1] AS columns, indclass FROM pg_index
			WHERE indrelid = $1::oid AND indisunique AND indisvalid AND indpred IS NULL AND indexprs IS NULL)
		SELECT attname, min('OPERATOR(' || oprnamespace::regnamespace || '.' || oprname || ')') FROM (SELECT * FROM keys WHERE NOT EXISTS (SELECT FROM pg_attribute
				WHERE attrelid = $1::oid AND attnum = ANY (columns) AND (NOT ` + sqlscript.NotNull + ` OR attname = ANY (ARRAY[%s]::name[])))
			ORDER BY indisprimary DESC, indexrelid LIMIT 1) chosen CROSS JOIN unnest(columns, indclass::oid[]) WITH ORDINALITY k (attnum, class, n)
		JOIN pg_opclass c ON c.oid = class JOIN pg_amop ON (amopfamily, amoplefttype, amoprighttype, amopstrategy) = (opcfamily, opcintype, opcintype, 3)
		JOIN pg_operator o ON o.oid = amopopr
		JOIN pg_attribute USING (attnum) WHERE attrelid = $1::oid GROUP BY attname ORDER BY min(n)`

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

	unmatchedQuery = `(SELECT '%s' AS without_counterpart, pg_catalog.count(*) OVER () AS total, %s || ROW(%[3]s)::pg_catalog.text AS key
    FROM %[4]s WHERE NOT EXISTS (SELECT FROM %[5]s WHERE %[6]s) ORDER BY ROW(%[3]s) LIMIT 10)`

	// updateColumns updates the rows while the table's triggers and rules are disabled, as appender.disabling does. It takes
	// the table, queries for a key that several current or several rescued rows have, the UPDATE, its join condition, and
	// the assignments that keep a row's values; then the columns, the other columns, SkipConflicts and unverified. A
	// successor's value counts as unwritten if it is NULL, or the default with which the column was added. A row with a
	// vacated key is the same row only if it has the staged xmin, or if it has not moved and has other columns, all equal.
	updateColumns = `DECLARE
    given text[] := ARRAY[%s];
    columns name[] := ARRAY[%s];
    others name[] := ARRAY[%s]::name[];
    skip_conflicts boolean := %t;
    taken text := CASE WHEN %t THEN 'were written since (` + trustAdvice + `)' ELSE 'have taken the keys of other rows' END;
    conflicts bigint;
    target regclass := given[1];
    duplicate text;
    ambiguous bigint;
    o record;
    enable text := '';
BEGIN
    IF EXISTS (SELECT FROM pg_catalog.pg_inherits JOIN pg_catalog.pg_class c ON c.oid = inhrelid WHERE inhparent = target::oid AND NOT relispartition) THEN
        RAISE 'other tables inherit from %% now, so no key identifies its rows: rescue into a new table and merge manually', target;
    END IF;
    EXECUTE given[2] INTO duplicate;
    IF duplicate IS NOT NULL THEN
        RAISE 'several rows of %% have the key %% now: rescue into a new table and merge manually', target, duplicate;
    END IF;
    EXECUTE given[3];
    GET DIAGNOSTICS ambiguous = ROW_COUNT;
    IF ambiguous > 0 THEN
        RAISE 'several rescued rows match one row of %%: rescue into a new table and merge manually', target;
    END IF;
    FOR o IN SELECT attname, pg_catalog.format_type(t.atttypid, t.atttypmod) AS type, (t.atttypid, t.atttypmod) <> (s.atttypid, s.atttypmod) AS retyped,
            CASE t.atttypid WHEN 'numeric'::regtype::oid THEN 'numeric' ELSE 'text COLLATE "C"' END AS compared,
            ARRAY(SELECT (attmissingval::text::text[])[1] FROM pg_catalog.pg_attribute WHERE attname = t.attname AND atthasmissing
                AND attrelid IN (SELECT target::oid UNION SELECT relid::oid FROM pg_catalog.pg_partition_tree(target))) AS initial
        FROM pg_catalog.pg_attribute t JOIN pg_catalog.pg_attribute s USING (attname)
        WHERE t.attrelid = target::oid AND s.attrelid = '` + staged + `'::regclass::oid AND attname = ANY (columns)
            AND attname IN (TABLE pg_temp.everpage_existing)
    LOOP
        IF o.retyped THEN
            EXECUTE pg_catalog.format('SELECT pg_catalog.count(*) FROM ` + staged + ` WHERE %%1$I::text::%%3$s <> %%1$I::text::%%2$s::%%3$s', o.attname, o.type, o.compared) INTO conflicts;
            IF conflicts > 0 THEN
                RAISE 'column %% is of type %% now, which does not hold %% of its values unchanged: rename that column first', o.attname, o.type, conflicts;
            END IF;
            EXECUTE pg_catalog.format('ALTER TABLE ` + staged + ` ALTER %%1$I TYPE %%2$s USING %%1$I::text::%%2$s', o.attname, o.type);
        END IF;
        EXECUTE pg_catalog.format('UPDATE ` + staged + ` s SET %%1$I = t.%%1$I, everpage_conflict = true FROM %%2$s t WHERE %%3$s AND t.%%1$I::text IS NOT NULL
            AND t.%%1$I::text COLLATE "C" IS DISTINCT FROM s.%%1$I::text AND pg_catalog.concat(t.%%1$I) COLLATE "C" <> ALL ($1)', o.attname, target, given[5]) USING o.initial;
        GET DIAGNOSTICS conflicts = ROW_COUNT;
        IF conflicts > 0 AND NOT skip_conflicts THEN
            RAISE '%% rows have another value in column %% now, so nothing was written: --skip-conflicts keeps those values and fills the other rows', conflicts, o.attname;
        ELSIF conflicts > 0 THEN
            RAISE WARNING '%% rows keep their current value in column %%', conflicts, o.attname;
        END IF;
    END LOOP;
    EXECUTE pg_catalog.format('UPDATE ` + staged + ` s SET %%s, everpage_conflict = true FROM %%s t WHERE %%s AND s.everpage_vacated IS NOT NULL
            AND (%%s OR s.everpage_vacated[pg_catalog.cardinality(s.everpage_vacated)] = ''moved'')
            AND t.xmin::text IS DISTINCT FROM s.everpage_vacated[pg_catalog.cardinality(s.everpage_vacated)]',
        given[6], target, given[5], (SELECT coalesce(pg_catalog.string_agg(pg_catalog.format(
                't.%%I::text COLLATE "C" IS DISTINCT FROM s.everpage_vacated[%%s]::%%s::text', attname, n, pg_catalog.format_type(atttypid, atttypmod)), ' OR '), 'true')
            FROM pg_catalog.unnest(others) WITH ORDINALITY u (attname, n) JOIN pg_catalog.pg_attribute USING (attname) WHERE attrelid = target::oid));
    GET DIAGNOSTICS conflicts = ROW_COUNT;
    IF conflicts > 0 AND NOT skip_conflicts THEN
        RAISE '%% rows of %% %%, so nothing was written: --skip-conflicts leaves them alone and fills the other rows', conflicts, target, taken;
    ELSIF conflicts > 0 THEN
        RAISE WARNING '%% rows %%, and get no value', conflicts, taken;
    END IF;
    FOR o IN SELECT tgrelid::regclass AS relation, 'TRIGGER' AS kind, tgname AS name, tgenabled AS mode FROM pg_catalog.pg_trigger
            WHERE (tgrelid = target::oid OR tgrelid IN (SELECT relid::oid FROM pg_catalog.pg_partition_tree(target))) AND tgtype::int & 16 <> 0 AND tgenabled IN ` + firing + `
                AND NOT EXISTS (SELECT FROM pg_catalog.pg_constraint WHERE oid = tgconstraint AND contype <> 't') AND (NOT tgisinternal OR tgparentid <> '0')
        UNION ALL SELECT ev_class::regclass, 'RULE', rulename, ev_enabled FROM pg_catalog.pg_rewrite WHERE ev_class = target::oid AND ev_type = '2' AND ev_enabled IN ` + firing + `
    LOOP
        EXECUTE pg_catalog.concat('ALTER TABLE ONLY ', o.relation, ' DISABLE ', o.kind, ' ', pg_catalog.quote_ident(o.name::text));
        enable := pg_catalog.concat(enable, 'ALTER TABLE ONLY ', o.relation, ' ENABLE ', CASE o.mode WHEN 'A' THEN 'ALWAYS ' WHEN 'R' THEN 'REPLICA ' END,
            o.kind, ' ', pg_catalog.quote_ident(o.name::text), ';');
    END LOOP;
    EXECUTE given[4];
    EXECUTE enable;
END`
)
