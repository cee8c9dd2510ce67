package sortorder

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// A table that is partitioned by ranges of text has its rows where the source's order put them. With another order,
// PostgreSQL looks for them in other partitions, and REINDEX does not change that.

// table is one that is partitioned by range.
type table struct {
	oid  pg.Oid
	name string // qualified and quoted
}

// EffectOnPartitions is what holds for such tables in a clone or a branch.
const EffectOnPartitions = "Partition pruning is off, so queries find all rows. But on the partition key, ORDER BY and GROUP BY may be wrong, " +
	"and unique indexes may accept duplicates even after REINDEX. An UPDATE may move a row or fail, and a dump may not load"

// Misplaces reports whether rows may be in the wrong range partitions under a collation. A stamp shows an earlier
// difference, and unlike an index, a table has no record of having been mended.
func (r Record) Misplaces(f Finding) bool {
	_, stamped := r.stamped(f.Collation)
	return stamped || f.Verdict.Differs()
}

// reinsert routes all rows of some tables again, in one transaction. The role "replica" keeps triggers, rules and the
// actions of foreign keys from firing. The statement refuses where that does not suffice. It does not pick out the
// misplaced rows, because the text of a partition constraint lacks the key's collation.
const reinsert = `DO $$DECLARE t regclass; tree oid[]; list text; BEGIN
	SET LOCAL session_replication_role = replica;
	SET LOCAL row_security = off;
	SET LOCAL constraint_exclusion = off;
	FOR t IN SELECT DISTINCT pg_partition_root(o) FROM unnest('{%s}'::oid[]) o LOOP
		EXECUTE format('LOCK %%s', t);
		tree := ARRAY(SELECT relid FROM pg_partition_tree(t));
		IF EXISTS (SELECT FROM pg_trigger WHERE tgrelid = ANY (tree) AND tgenabled IN ('A', 'R'))
			OR EXISTS (SELECT FROM pg_rewrite WHERE ev_class = t AND ev_enabled IN ('A', 'R')) THEN
			RAISE 'first disable the ALWAYS and REPLICA triggers and rules of %%', t;
		END IF;
		IF EXISTS (SELECT FROM pg_constraint WHERE contype = 'f' AND conparentid = 0 AND ARRAY[conrelid, confrelid] && array_remove(tree, t::oid))
			OR EXISTS (SELECT FROM pg_foreign_table WHERE ftrelid = ANY (tree)) THEN
			RAISE 'a partition of %% is a foreign table or part of a foreign key of its own', t;
		END IF;
		SELECT string_agg(quote_ident(attname), ', ') INTO list FROM pg_attribute
			WHERE attrelid = t AND attnum > 0 AND NOT attisdropped AND attgenerated = '';
		EXECUTE format('WITH moved AS (DELETE FROM %%s RETURNING *) INSERT INTO %%s (%%s) OVERRIDING SYSTEM VALUE SELECT %%s FROM moved', t, t, list, list);
	END LOOP;
END$$`

// addTables completes a step with the tables that the findings on its database have.
func (s *Step) addTables(list Findings) {
	var oids []string
	for _, f := range list {
		if f.Verdict == NoDifference || pg.Text(f.Database) != s.Database {
			continue
		}
		for _, t := range f.tables {
			if oid := fmt.Sprint(t.oid); !slices.Contains(oids, oid) {
				oids = append(oids, oid)
				s.Tables = append(s.Tables, pg.Text(t.name))
			}
		}
	}
	if len(oids) > 0 {
		oneLine := strings.Join(strings.Fields(reinsert), " ")
		s.Statements = append(s.Statements, fmt.Sprintf(oneLine, strings.Join(oids, ",")))
	}
}

// readRangeKeys returns the tables that are partitioned by range, under each collation that their keys may use.
func readRangeKeys(ctx context.Context, catalogs *pgcatalog.Reader, schemas map[pg.Oid]string) (map[pg.Oid][]table, error) {
	const pgPartitionedTable = 3350
	keys, err := readAll(ctx, catalogs, pgPartitionedTable, "partrelid", "partstrat", "partcollation", "partclass")
	if err != nil {
		return nil, err
	}
	keys = slices.DeleteFunc(keys, func(key []string) bool { return key[1] != "r" })
	if len(keys) == 0 {
		return nil, nil
	}
	relations, err := readAll(ctx, catalogs, pgClass, "oid", "relnamespace", "relname")
	if err != nil {
		return nil, err
	}
	names := map[pg.Oid]string{}
	for _, row := range relations {
		names[oidOf(row[0])] = identifier(schemas[oidOf(row[1])]) + "." + identifier(texts(row)[2])
	}
	tables := map[pg.Oid][]table{}
	for _, key := range keys {
		used, classes := map[pg.Oid]bool{}, map[pg.Oid]bool{}
		addVector(used, key[2])
		addVector(classes, key[3])
		if err := addParts(ctx, catalogs, used, classes); err != nil {
			return nil, err
		}
		oid := oidOf(key[0])
		for collation := range used {
			tables[collation] = append(tables[collation], table{oid, names[oid]})
		}
	}
	return tables, nil
}
