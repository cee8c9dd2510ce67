package apply

import (
	"fmt"

	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/trace/reference"
)

// This file has the queries by which describeTable (definition.go) reads a table from the destination's catalogs. They run
// under the search path pg_catalog, so the names and expressions that they return are qualified SQL. $1 is replaced by
// the table's OID. Columns that only some versions of PostgreSQL have are read through to_jsonb.

// tableQuery takes an OID, a schema and a name. It finds a table by the OID, or else by the name.
var tableQuery = `SELECT c.oid, c.oid::regclass AS name, nspname, relname, ` + fromItem("c.oid") + ` AS from_item, relispartition
	FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
	WHERE (c.oid = '%[1]d'::oid OR relname = %[3]s) AND (c.oid = '%[1]d'::oid OR nspname = %[2]s) AND relkind IN ('r', 'p')
	ORDER BY c.oid <> '%[1]d'::oid LIMIT 1`

// leavesQuery takes the OID of a table, and the OIDs and names of former partitions. It lists those that the table no
// longer has, and whether a partition of that name has succeeded each.
const leavesQuery = `SELECT id, coalesce(pg_partition_root(to_regclass(name)) = '%[1]s'::oid, false) AS succeeded
	FROM (VALUES %[2]s) l (id, name)
	WHERE pg_partition_root(id) IS DISTINCT FROM '%[1]s'::oid::regclass`

// checksQuery lists the enforced check constraints. not_valid is the name of one that is NOT VALID and takes no part in
// inheritance, so that it can be dropped and added again.
const checksQuery = `SELECT
		'it violates check constraint ' || quote_ident(conname) AS message,
		'NOT (' || pg_get_expr(conbin, conrelid) || ')' AS violation,
		array_to_string(conkey, ' ') AS numbers,
		(SELECT conname FROM pg_class
			WHERE oid = conrelid AND NOT convalidated AND coninhcount = 0 AND NOT relhassubclass) AS not_valid
	FROM pg_constraint c
	WHERE conrelid = $1 AND contype = 'c' AND to_jsonb(c) ->> 'conenforced' IS DISTINCT FROM 'false'
	ORDER BY conname`

// routingQuery returns one row like those of checksQuery: a row must be within the bounds of some partition.
var routingQuery = `SELECT
		'no partition accepts it' AS message,
		'(' || coalesce(string_agg(coalesce(` + partitionBound("relid") + `, 'true'), ' OR ' ORDER BY relid), 'false')
			|| ') IS FALSE' AS violation,
		'' AS numbers,
		'' AS not_valid
	FROM pg_partition_tree($1) WHERE isleaf`

// columnsQuery lists the columns. base is the type below all domains. missing is the value that existing rows got when
// the column was added, which a partitioned table keeps in its partitions.
var columnsQuery = `SELECT attnum, attname, atttypid, attnotnull,
		format_type(atttypid, atttypmod) AS type,
		(WITH RECURSIVE t(id, depth) AS (
				SELECT atttypid, 0
				UNION ALL SELECT typbasetype, depth + 1 FROM t JOIN pg_type ON oid = id AND typtype = 'd')
			SELECT format_type(id, -1) FROM t ORDER BY depth DESC LIMIT 1) AS base,
		` + sqlscript.CollateClause("attcollation") + ` AS collate_clause,
		attgenerated <> '' AS generated,
		attidentity = 'a' AS always,
		atthasdef OR attidentity <> '' OR typdefault IS NOT NULL AS defaulted,
		missing IS NOT NULL AS has_missing,
		missing,
		(SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef
			WHERE attgenerated = 'v' AND (adrelid, adnum) = (attrelid, attnum)) AS virtual_expression
	FROM pg_attribute
		JOIN pg_type y ON y.oid = atttypid
		LEFT JOIN (SELECT attname, min(array_to_string(attmissingval, '')) AS missing FROM pg_attribute
			WHERE attrelid = ANY (ARRAY` + tableAndPartitions + `) AND atthasmissing GROUP BY 1) m USING (attname)
	WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped
	ORDER BY attnum`

// indexesQuery has a row for each key column k of the valid unique and exclusion indexes, the primary key first. It omits
// the index of a partition if one of its parent stands for it. identifies says that rows can be found by the column,
// and sortable that it is compared by the default equality.
var indexesQuery = `SELECT k,
		quote_ident(c.relname) AS name,
		to_jsonb(i) ->> 'indnullsnotdistinct' = 'true' AS nulls_compare,
		NOT indimmediate AS is_deferrable,
		` + fromItem("indrelid") + ` AS from_item,
		` + partitionBound("indrelid") + ` AS bound,
		pg_get_expr(indpred, indrelid) AS predicate,
		` + indexedColumns + ` AS numbers,
		pg_get_indexdef(indexrelid, k, false) AS key,
		` + sqlscript.OperatorName("coalesce(e.conexclop[k], "+indexEquality+")") + ` AS operator,
		` + sqlscript.CollateClause("indcollation[k - 1]") + ` AS collate_clause,
		indrelid = $1 AND NOT indisexclusion AND indpred IS NULL AND a.attnotnull AND a.attcollation = indcollation[k - 1]
			AND NOT EXISTS (SELECT FROM pg_constraint
				WHERE conrelid = $1 AND contype = 'n' AND conkey[1] = a.attnum AND NOT convalidated) AS identifies,
		NOT indisexclusion AND (SELECT opcdefault FROM pg_opclass WHERE oid = indclass[k - 1]) AS sortable
	FROM pg_index i
		JOIN pg_class c ON c.oid = indexrelid
		CROSS JOIN generate_series(1, indnkeyatts) k
		LEFT JOIN pg_constraint e ON e.conindid = indexrelid AND e.conexclop IS NOT NULL
		LEFT JOIN pg_attribute a ON a.attrelid = indrelid AND a.attnum = indkey[k - 1]
	WHERE indrelid IN ` + tableAndPartitions + ` AND (indisunique OR indisexclusion) AND indisvalid
		AND NOT EXISTS (SELECT FROM pg_inherits JOIN pg_index p ON p.indexrelid = inhparent AND p.indisvalid
			WHERE inhrelid = i.indexrelid)
	ORDER BY NOT indisprimary, indexrelid, k`

// indexedColumns lists the columns that the keys, expressions and predicate of an index read. A partition u may number
// them differently, so these are their numbers in the root r.
const indexedColumns = `(SELECT string_agg(r.attnum::text, ' ' ORDER BY r.attnum)
	FROM pg_attribute u JOIN pg_attribute r ON r.attrelid = $1 AND r.attname = u.attname
	WHERE u.attrelid = indrelid AND (u.attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1])
		OR ((indexprs IS NOT NULL OR indpred IS NOT NULL) AND u.attnum IN (SELECT refobjsubid FROM pg_depend
			WHERE classid = 'pg_class'::regclass AND objid = indexrelid AND refobjid = indrelid))))`

// indexEquality is the OID of the operator = of key column k, which is strategy 3 of a B-tree.
const indexEquality = `(SELECT amopopr FROM pg_opclass o JOIN pg_amop ON amopfamily = opcfamily
	WHERE o.oid = indclass[k - 1] AND amoplefttype = opcintype AND amoprighttype = opcintype AND amopstrategy = 3)`

// foreignKeysQuery has a row for each column k of the enforced foreign keys from and to the table. It omits the copies
// that PostgreSQL makes for partitions.
var foreignKeysQuery = `SELECT k,
		format('%I of table %s', conname, conrelid::regclass) AS name,
		confmatchtype = 'f' AS nulls_compare,
		to_jsonb(c) ->> 'conperiod' = 'true' AS temporal,
		` + foreignKeySide("child", "conrelid") + `,
		` + foreignKeySide("parent", "confrelid") + `,
		operator, parent_equals, collate_clause,
		CASE WHEN NOT convalidated THEN conname END AS not_valid
	FROM ` + reference.KeyColumns + `
	WHERE contype = 'f' AND conparentid = 0 AND (conrelid IN ` + tableAndPartitions + ` OR confrelid IN ` + tableAndPartitions + `)
		AND to_jsonb(c) ->> 'conenforced' IS DISTINCT FROM 'false'
	ORDER BY c.oid, k`

// foreignKeySide selects what a side needs to know about one column of a table. end is the alias of that column's row in
// pg_attribute, and begins the names of the results.
func foreignKeySide(end, oid string) string {
	return fmt.Sprintf(`%[2]s AS %[1]s_root,
		%[3]s AS %[1]s_from_item,
		%[4]s AS %[1]s_bound,
		quote_ident(%[1]s.attname) AS %[1]s_key,
		(SELECT attnum FROM pg_attribute WHERE attrelid = %[2]s AND attname = %[1]s.attname) AS %[1]s_number`,
		end, rootOf(oid), fromItem(oid), partitionBound(oid))
}

// triggersQuery lists the triggers and rules that are enabled ALWAYS or REPLICA, and so fire for the undo.
const triggersQuery = `SELECT 'trigger ' || quote_ident(tgname) AS description FROM pg_trigger
		WHERE tgrelid IN ` + tableAndPartitions + ` AND tgenabled IN ('A', 'R')
	UNION SELECT 'rule ' || quote_ident(rulename) FROM pg_rewrite
		WHERE ev_class = $1 AND ev_enabled IN ('A', 'R')
	ORDER BY 1`

// Fragments of these queries. Each function takes an expression for an OID.

// tableAndPartitions is the OIDs of table $1 and its partitions.
const tableAndPartitions = "(SELECT $1 UNION SELECT relid::oid FROM pg_partition_tree($1))"

// fromItem is the name of a table for a FROM clause. It has ONLY, unless the table is partitioned.
func fromItem(oid string) string {
	return "(SELECT CASE x.relkind WHEN 'p' THEN '' ELSE 'ONLY ' END || x.oid::regclass::text FROM pg_class x WHERE x.oid = " + oid + ")"
}

func rootOf(oid string) string { return "coalesce(pg_partition_root(" + oid + ")::oid, " + oid + ")" }

// partitionBound is the condition that the rows of a partition meet, and NULL for other tables. That of a hash
// partition has its parent's OID, which is replaced by the name, because a restored table has another OID in each run.
func partitionBound(oid string) string {
	return `(SELECT replace(pg_get_partition_constraintdef(inhrelid), format('hash_partition(%L', inhparent),
		format('hash_partition(%L::regclass', inhparent::regclass)) FROM pg_inherits WHERE inhseqno = 1 AND inhrelid = ` + oid + ")"
}
