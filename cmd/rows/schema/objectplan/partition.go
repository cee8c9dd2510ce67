package objectplan

import (
	"fmt"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// This file has the SQL with which an undo attaches a restored partition to a table that has changed in the meantime.
//
// everpage_evaluate runs a statement under the database's time zone, formats and search path.

// alignPartition takes a new partition and its table, which become pair[1] and pair[2]. It adds the columns and check
// constraints that the table has gained since, without which PostgreSQL would not attach the partition. The columns come
// first and in order, because a constraint's NULL sorts after every attnum.
const alignPartition = `DECLARE
    pair regclass[] := ARRAY[%s];
    addition text;
BEGIN
    FOR addition IN SELECT concat(quote_ident(attname), ' ', format_type(atttypid, atttypmod), ' COLLATE ' || nullif(attcollation, 0)::regcollation,
                CASE attgenerated WHEN '' THEN ' DEFAULT (' ELSE ' GENERATED ALWAYS AS (' END || pg_get_expr(adbin, adrelid) || ')',
                CASE attgenerated WHEN 's' THEN ' STORED' END,
                (SELECT ' CONSTRAINT ' || quote_ident(conname) FROM pg_constraint WHERE (conrelid, contype, conkey[1]) = (attrelid, 'n', attnum)),
                CASE WHEN attnotnull THEN ' NOT NULL' END), attnum
            FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
            WHERE attrelid = pair[2] AND NOT attisdropped AND attname NOT IN (SELECT attname FROM pg_attribute WHERE attrelid = pair[1])
        UNION ALL SELECT concat('CONSTRAINT ', quote_ident(conname), ' ', pg_get_constraintdef(oid)), NULL FROM pg_constraint
            WHERE conrelid = pair[2] AND contype = 'c' AND conname NOT IN (SELECT conname FROM pg_constraint WHERE conrelid = pair[1]) ORDER BY 2
    LOOP
        CALL pg_temp.everpage_evaluate(concat('ALTER TABLE ', pair[1], ' ADD ', addition));
    END LOOP;
END`

// followTable repeats on a restored partition the changes of its table that PostgreSQL does not require for attaching it.
// It takes the partition, the table, and three arrays of names from before the loss: the columns whose defaults were the
// same in both, the columns that were NOT NULL in the table, and the table's check constraints.
//
// The partition gets the table's present defaults for the first, and loses those of the others that the table has lost. Its
// own defaults and constraints stay, and so does a NOT NULL that its primary key or replica identity needs.
const followTable = `DECLARE
    given text[] := ARRAY[%s];
    partition regclass := given[1];
    parent regclass := given[2];
    change text;
BEGIN
    FOR change IN
        WITH present AS (SELECT attrelid, attnum, attname, attnotnull, pg_get_expr(adbin, adrelid) AS expression
            FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
            WHERE attrelid IN (partition, parent) AND attgenerated = '' AND attidentity = '')
        SELECT concat('ALTER ', quote_ident(attname), action)
            FROM present own JOIN present its USING (attname), LATERAL (VALUES
                (coalesce(' SET DEFAULT ' || its.expression, ' DROP DEFAULT'),
                    attname = ANY (given[3]::name[]) AND own.expression IS DISTINCT FROM its.expression),
                (' DROP NOT NULL',
                    attname = ANY (given[4]::name[]) AND own.attnotnull AND NOT its.attnotnull AND NOT EXISTS (SELECT FROM pg_index
                        WHERE indrelid = partition AND (indisprimary OR indisreplident) AND own.attnum = ANY (indkey)))) v (action, needed)
            WHERE own.attrelid = partition AND its.attrelid = parent AND needed
        UNION ALL SELECT concat('DROP CONSTRAINT ', quote_ident(conname)) FROM pg_constraint
            WHERE conrelid = partition AND contype = 'c' AND conname = ANY (given[5]::name[])
                AND conname NOT IN (SELECT conname FROM pg_constraint WHERE conrelid = parent)
    LOOP
        EXECUTE concat('ALTER TABLE ', partition, ' ', change);
    END LOOP;
END`

// attachWithRows encloses the statement that attaches a partition to an existing table. PostgreSQL refuses that while
// the default partition has rows within the bounds, so those move to the new partition, where they would have gone
// without the accident. arguments are the partition, the table and the partition's constraint, as literals.
//
// The block first tries to attach. After a check violation it takes the rows out of the default partition (fallback),
// attaches again, and inserts them. The replica role keeps triggers and foreign key actions from taking that for a
// deletion. If a trigger or rule would fire even then, the error stands.
func attachWithRows(attach, arguments string) string {
	return sqlscript.Do(fmt.Sprintf(`DECLARE
    given text[] := ARRAY[%s];
    attach text := %s;
    fallback regclass := (SELECT nullif(partdefid, 0) FROM pg_partitioned_table WHERE partrelid = given[2]::regclass);
    columns text := (SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute
        WHERE attrelid = given[2]::regclass AND attnum > 0 AND NOT attisdropped AND attgenerated = '');
    former_role text := current_setting('session_replication_role');
BEGIN
    CALL pg_temp.everpage_evaluate(attach);
EXCEPTION WHEN check_violation THEN
    IF fallback IS NULL OR EXISTS (SELECT FROM pg_partition_tree(given[2]::regclass)
        WHERE relid IN (SELECT tgrelid FROM pg_trigger WHERE tgenabled IN ('A', 'R') UNION SELECT ev_class FROM pg_rewrite WHERE ev_enabled IN ('A', 'R')))
    THEN
        RAISE;
    END IF;
    SET LOCAL session_replication_role = replica;
    CALL pg_temp.everpage_evaluate(format('CREATE TEMPORARY TABLE everpage_strays AS WITH d AS (DELETE FROM %%s WHERE %%s RETURNING %%s) TABLE d',
        fallback, given[3], columns));
    CALL pg_temp.everpage_evaluate(attach);
    CALL pg_temp.everpage_evaluate(format('INSERT INTO %%s (%%s) OVERRIDING SYSTEM VALUE TABLE pg_temp.everpage_strays', given[1], columns));
    DROP TABLE pg_temp.everpage_strays;
    PERFORM set_config('session_replication_role', former_role, true);
END`, arguments, session.Literal(attach)))
}
