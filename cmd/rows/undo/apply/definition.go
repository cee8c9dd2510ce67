package apply

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/undo/plan"
	"everpage/wal/pg"
)

// This file reads the definition of a table (table.go) from the destination's catalogs. The queries are kept, so that
// the program can verify under its locks that their results have not changed.

// describe reads the definition of a batch's table or of its successor. Its oid is empty if there is neither.
func describe(ctx context.Context, conn *pgconn.PgConn, b *plan.Batch) (_ *table, err error) {
	t := &table{expired: map[pg.Oid]bool{}}
	read := func(sql string, add func(row []string)) {
		var rows [][]string
		t.queries = append(t.queries, sql)
		if err == nil {
			rows, err = session.Query(ctx, conn, sql)
		}
		for _, row := range rows {
			add(row)
		}
	}
	read(fmt.Sprintf(tableQuery, b.Table.OID, session.Literal(b.Table.Schema), session.Literal(b.Table.Name)), func(r []string) {
		t.oid, t.name, t.schema, t.relation, t.from, t.partition = r[0], r[1], r[2], r[3], r[4], r[5] == "t"
	})
	if t.oid == "" {
		return t, err
	}
	about := strings.NewReplacer("$1", "'"+t.oid+"'::oid").Replace
	read(about(columnsQuery), t.addColumn)
	read(about(partsQuery), t.addPart)
	read(about(indexesQuery), t.addIndexKey)
	read(about(foreignKeysQuery), t.addForeignKey)
	read(about(checksQuery), t.addCheck)
	read(about(triggersQuery), func(r []string) { t.triggers = append(t.triggers, r[0]) })
	t.assignSlots()
	if t.partitioned() {
		var leaves []string
		for _, oid := range slices.Sorted(maps.Keys(b.Leaves)) {
			leaves = append(leaves, fmt.Sprintf("('%d'::oid, %s)", oid, session.Literal(b.Leaves[oid].Quoted())))
		}
		read(fmt.Sprintf(leavesQuery, t.oid, commas(leaves...)), func(r []string) {
			t.expired[pg.Oid(integer([]byte(r[0])))] = r[1] != "t" && t.oid == formatOID(b.Table.OID)
		})
		if len(t.expired) > 0 {
			read(about(routingQuery), t.addCheck)
		}
	}
	return t, err
}

func numbers(text string) (list []int) {
	for field := range strings.FieldsSeq(text) {
		n, _ := strconv.Atoi(field) // the server printed an int2
		list = append(list, n)
	}
	return list
}

func (t *table) addColumn(r []string) {
	if r[12] != "" {
		t.virtual = append(t.virtual, fmt.Sprintf("(%s)::%s%s AS %s", r[12], r[2], r[4], pgx.Identifier{r[1]}.Sanitize()))
		return
	}
	var missing []byte
	if r[10] == "t" {
		missing = append([]byte{}, r[11]...)
	}
	t.columns = append(t.columns, column{
		number: numbers(r[0])[0], name: r[1], typ: r[2], base: r[3], collate: r[4], generated: r[5] == "t", always: r[6] == "t",
		typeOID: r[7], userType: integer([]byte(r[7])) >= uint64(pg.FirstNormalOid),
		notNull: r[8] == "t", defaulted: r[9] == "t", missing: missing,
	})
}

// addCheck adds a row of checksQuery or routingQuery.
func (t *table) addCheck(r []string) {
	violating := side{root: t.oid, keys: []string{"true"}, predicate: r[1], columns: numbers(r[2])}
	t.checks = append(t.checks, &constraint{name: r[0], child: violating, notValid: element(r, 3)})
}

// addIndexKey adds a row of indexesQuery.
func (t *table) addIndexKey(r []string) {
	if r[0] == "1" {
		t.constraints = append(t.constraints, &constraint{
			name: r[1], nullsCompare: r[2] == "t", deferrable: r[3] == "t", identifies: true, sortable: true,
			child: side{root: t.oid, from: r[4], bound: r[5], predicate: r[6], columns: numbers(r[7])},
		})
	}
	c := t.constraints[len(t.constraints)-1]
	c.child.keys, c.operators, c.collations = append(c.child.keys, r[8]), append(c.operators, r[9]), append(c.collations, r[10])
	c.identifies, c.sortable = c.identifies && r[11] == "t", c.sortable && r[12] == "t"
	c.parent = c.child
}

// addForeignKey adds a row of foreignKeysQuery.
func (t *table) addForeignKey(r []string) {
	if r[0] == "1" {
		t.constraints = append(t.constraints, &constraint{
			name: r[1], foreign: true, nullsCompare: r[2] == "t", temporal: r[3] == "t", notValid: r[17],
			child: side{root: r[4], from: r[5], bound: r[6], foreign: true}, parent: side{root: r[9], from: r[10], bound: r[11], foreign: true},
		})
	}
	c := t.constraints[len(t.constraints)-1]
	c.child.keys, c.child.columns = append(c.child.keys, r[7]), append(c.child.columns, numbers(r[8])...)
	c.parent.keys, c.parent.columns = append(c.parent.keys, r[12]), append(c.parent.columns, numbers(r[13])...)
	c.operators, c.parentEquals, c.collations = append(c.operators, r[14]), append(c.parentEquals, r[15]), append(c.collations, r[16])
}

// Fragments of the catalog queries.

func fromItem(oid string) string {
	return "(SELECT CASE x.relkind WHEN 'p' THEN '' ELSE 'ONLY ' END || x.oid::regclass::text FROM pg_class x WHERE x.oid = " + oid + ")"
}

func rootOf(oid string) string { return "coalesce(pg_partition_root(" + oid + ")::oid, " + oid + ")" }

func collateClause(oid string) string {
	return "(SELECT format(' COLLATE %s.%I', collnamespace::regnamespace, collname) FROM pg_collation x WHERE x.oid = " + oid + ")"
}

func operatorName(oid string) string {
	return "(SELECT format('OPERATOR(%s.%s)', oprnamespace::regnamespace, oprname) FROM pg_operator x WHERE x.oid = " + oid + ")"
}

// partitionBound names the parent of a hash partition, because a restored table has another OID in each run.
func partitionBound(oid string) string {
	return `(SELECT replace(pg_get_partition_constraintdef(inhrelid), format('hash_partition(%L', inhparent),
		format('hash_partition(%L::regclass', inhparent::regclass)) FROM pg_inherits WHERE inhseqno = 1 AND inhrelid = ` + oid + ")"
}

// foreignKeySide selects what a side needs to know about one column of a table.
func foreignKeySide(oid, attribute string) string {
	return fmt.Sprintf(`%[2]s, %[3]s, %[1]s, quote_ident(%[4]s.attname),
		(SELECT attnum FROM pg_attribute WHERE attrelid = %[2]s AND attname = %[4]s.attname)`, partitionBound(oid), rootOf(oid), fromItem(oid), attribute)
}

// family is the OIDs of table $1 and its partitions.
const family = "(SELECT $1 UNION SELECT relid::oid FROM pg_partition_tree($1))"

var (
	// tableQuery finds a table by its OID, or else by its name.
	tableQuery = `SELECT c.oid, c.oid::regclass, nspname, relname, ` + fromItem("c.oid") + `, relispartition
		FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
		WHERE (c.oid = '%[1]d'::oid OR relname = %[3]s) AND (c.oid = '%[1]d'::oid OR nspname = %[2]s) AND relkind IN ('r', 'p')
		ORDER BY c.oid <> '%[1]d'::oid LIMIT 1`

	// leavesQuery lists the given partitions that the table no longer has, and whether each has a successor.
	leavesQuery = `SELECT id, coalesce(pg_partition_root(to_regclass(name)) = '%[1]s'::oid, false) FROM (VALUES %[2]s) l (id, name)
		WHERE pg_partition_root(id) IS DISTINCT FROM '%[1]s'::oid::regclass`

	checksQuery = `SELECT 'it violates check constraint ' || quote_ident(conname), 'NOT (' || pg_get_expr(conbin, conrelid) || ')', array_to_string(conkey, ' '),
			(SELECT conname FROM pg_class WHERE oid = conrelid AND NOT convalidated AND coninhcount = 0 AND NOT relhassubclass)
		FROM pg_constraint c WHERE conrelid = $1 AND contype = 'c' AND to_jsonb(c) ->> 'conenforced' IS DISTINCT FROM 'false' ORDER BY conname`

	routingQuery = `SELECT 'no partition accepts it', '(' || coalesce(string_agg(coalesce(` + partitionBound("relid") + `, 'true'), ' OR ' ORDER BY relid), 'false') || ') IS FALSE', ''
		FROM pg_partition_tree($1) WHERE isleaf`

	columnsQuery = `SELECT attnum, attname, format_type(atttypid, atttypmod),
			(WITH RECURSIVE t(id, depth) AS (SELECT atttypid, 0 UNION ALL SELECT typbasetype, depth + 1 FROM t JOIN pg_type ON oid = id AND typtype = 'd')
				SELECT format_type(id, -1) FROM t ORDER BY depth DESC LIMIT 1),
			` + collateClause("attcollation") + `, attgenerated <> '', attidentity = 'a', atttypid,
			attnotnull, atthasdef OR attidentity <> '' OR typdefault IS NOT NULL, missing IS NOT NULL, missing,
			(SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE attgenerated = 'v' AND (adrelid, adnum) = (attrelid, attnum))
		FROM pg_attribute JOIN pg_type y ON y.oid = atttypid LEFT JOIN (SELECT attname, min(array_to_string(attmissingval, '')) AS missing
			FROM pg_attribute WHERE attrelid = ANY (ARRAY` + family + `) AND atthasmissing GROUP BY 1) m USING (attname)
		WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped ORDER BY attnum`

	// indexesQuery has a row for each key column of the unique and exclusion indexes, the primary key first.
	indexesQuery = `SELECT k, quote_ident(c.relname), to_jsonb(i) ->> 'indnullsnotdistinct' = 'true', NOT indimmediate,
			` + fromItem("indrelid") + `, ` + partitionBound("indrelid") + `, pg_get_expr(indpred, indrelid),
			(SELECT string_agg(r.attnum::text, ' ' ORDER BY r.attnum) FROM pg_attribute u JOIN pg_attribute r ON r.attrelid = $1 AND r.attname = u.attname
				WHERE u.attrelid = indrelid AND (u.attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1]) OR (indexprs IS NOT NULL OR indpred IS NOT NULL)
					AND u.attnum IN (SELECT refobjsubid FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = indexrelid AND refobjid = indrelid))),
			pg_get_indexdef(indexrelid, k, false),
			` + operatorName(`coalesce(e.conexclop[k], (SELECT amopopr FROM pg_opclass o JOIN pg_amop ON amopfamily = opcfamily
				WHERE o.oid = indclass[k - 1] AND amoplefttype = opcintype AND amoprighttype = opcintype AND amopstrategy = 3))`) + `,
			` + collateClause("indcollation[k - 1]") + `,
			indrelid = $1 AND NOT indisexclusion AND indpred IS NULL AND a.attnotnull AND a.attcollation = indcollation[k - 1]
				AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = $1 AND contype = 'n' AND conkey[1] = a.attnum AND NOT convalidated),
			NOT indisexclusion AND (SELECT opcdefault FROM pg_opclass WHERE oid = indclass[k - 1])
		FROM pg_index i JOIN pg_class c ON c.oid = indexrelid CROSS JOIN generate_series(1, indnkeyatts) k
			LEFT JOIN pg_constraint e ON e.conindid = indexrelid AND e.conexclop IS NOT NULL
			LEFT JOIN pg_attribute a ON a.attrelid = indrelid AND a.attnum = indkey[k - 1]
		WHERE indrelid IN ` + family + ` AND (indisunique OR indisexclusion) AND indisvalid
			AND NOT EXISTS (SELECT FROM pg_inherits JOIN pg_index p ON p.indexrelid = inhparent AND p.indisvalid WHERE inhrelid = i.indexrelid)
		ORDER BY NOT indisprimary, indexrelid, k`

	// foreignKeysQuery has a row for each column of the foreign keys from and to the table.
	foreignKeysQuery = `SELECT k, format('%I of table %s', conname, conrelid::regclass), confmatchtype = 'f', to_jsonb(c) ->> 'conperiod' = 'true',
			` + foreignKeySide("conrelid", "f") + `, ` + foreignKeySide("confrelid", "p") + `,
			` + operatorName("conpfeqop[k]") + `, ` + operatorName("conppeqop[k]") + `, ` + collateClause("p.attcollation") + `,
			CASE WHEN NOT convalidated THEN conname END
		FROM pg_constraint c CROSS JOIN generate_subscripts(conkey, 1) k
			JOIN pg_attribute f ON f.attrelid = conrelid AND f.attnum = conkey[k] JOIN pg_attribute p ON p.attrelid = confrelid AND p.attnum = confkey[k]
		WHERE contype = 'f' AND conparentid = 0 AND (conrelid IN ` + family + ` OR confrelid IN ` + family + `)
			AND to_jsonb(c) ->> 'conenforced' IS DISTINCT FROM 'false'
		ORDER BY c.oid, k`

	triggersQuery = `SELECT 'trigger ' || quote_ident(tgname) FROM pg_trigger WHERE tgrelid IN ` + family + ` AND tgenabled IN ('A', 'R')
		UNION SELECT 'rule ' || quote_ident(rulename) FROM pg_rewrite WHERE ev_class = $1 AND ev_enabled IN ('A', 'R') ORDER BY 1`
)
