package masking

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// foreignKey is a constraint with the queries that check it.
type foreignKey struct {
	name                        string
	validated                   bool
	childWritten, parentWritten bool
	childLarger                 bool
	violations                  string // counts the rows without a referenced row
	digest                      string // summarizes the referenced keys
}

// foreignKeysQuery compares with the constraint's own operators and the referenced column's collation. A PERIOD must be
// covered by the union of the referenced ones.
const foreignKeysQuery = `WITH tables AS NOT MATERIALIZED (
		SELECT c.oid, concat(CASE relkind WHEN 'r' THEN 'ONLY ' END, c.oid::regclass) AS name, leaves.*
		FROM pg_class c, LATERAL (SELECT string_agg(oid::text, ' ') AS oids, sum(relpages) AS pages FROM pg_class
			WHERE oid = ANY (c.oid || ARRAY(SELECT relid::oid FROM pg_partition_tree(c.oid)))) leaves
		WHERE relpersistence <> 't')
	SELECT format('%I of table %s', conname, conrelid::regclass), convalidated, child.oids, parent.oids, child.pages > parent.pages,
		format('SELECT count(*) FROM %s c WHERE %s AND NOT EXISTS (SELECT FROM %s p WHERE %s %s)', child.name,
			format(CASE confmatchtype WHEN 'f' THEN 'num_nonnulls(%s) > 0' ELSE 'num_nulls(%s) = 0' END, referencing), parent.name, matches, covers),
		format('SELECT (count(*), sum(hashtextextended(ROW(%s)::text COLLATE "C", 0))) FROM %s p', referenced, parent.name)
	FROM pg_constraint k JOIN tables child ON child.oid = conrelid JOIN tables parent ON parent.oid = confrelid, LATERAL (
		SELECT string_agg(format('c.%I', c.attname), ', ' ORDER BY n) AS referencing, string_agg(format('p.%I', p.attname), ', ' ORDER BY n) AS referenced,
			string_agg(format('p.%I::%s OPERATOR(%s.%s) c.%I::%s %s', p.attname, format_type(oprleft, -1), oprnamespace::regnamespace, oprname,
				c.attname, format_type(oprright, -1), 'COLLATE ' || nullif(nullif(p.attcollation, c.attcollation), 0)::regcollation), ' AND ' ORDER BY n) AS matches,
			min(format('HAVING range_agg(p.%I) @> c.%I', p.attname, c.attname))
				FILTER (WHERE n = cardinality(conkey) AND to_jsonb(k) @> '{"conperiod": true}') AS covers
		FROM generate_subscripts(conkey, 1) n JOIN pg_operator o ON o.oid = conpfeqop[n]
			JOIN pg_attribute c ON c.attrelid = conrelid AND c.attnum = conkey[n]
			JOIN pg_attribute p ON p.attrelid = confrelid AND p.attnum = confkey[n]) columns
	WHERE contype = 'f' AND conparentid = 0 ORDER BY k.oid`

func (r *run) foreignKeys(ctx context.Context) ([]foreignKey, error) {
	written := func(oids string) bool {
		return slices.ContainsFunc(strings.Fields(oids), func(oid string) bool { return r.written[oid] })
	}
	rows, err := session.Query(ctx, r.conn, foreignKeysQuery)
	keys := make([]foreignKey, len(rows))
	for i, row := range rows {
		keys[i] = foreignKey{
			name: pg.Text(row[0]), validated: row[1] == "t", childWritten: written(row[2]), parentWritten: written(row[3]),
			childLarger: row[4] == "t", violations: row[5], digest: row[6],
		}
	}
	return keys, err
}

// recordKeys counts the violations that NOT VALID constraints already have. It also takes a digest of the referenced
// keys where that can save the scan of a larger table.
func (r *run) recordKeys(ctx context.Context) error {
	keys, err := r.foreignKeys(ctx)
	for i := 0; i < len(keys) && err == nil; i++ {
		if k := keys[i]; !k.validated {
			r.keyStates[k.violations], err = r.value(ctx, k.violations)
		} else if k.parentWritten && !k.childWritten && k.childLarger && r.keyStates[k.digest] == "" {
			r.keyStates[k.digest], err = r.value(ctx, k.digest)
		}
	}
	return err
}

// checkKeys refuses violations of the foreign keys from and to written tables. Such rows usually hold an old value.
func (r *run) checkKeys(ctx context.Context) error {
	keys, err := r.foreignKeys(ctx)
	if err != nil {
		return err
	}
	digests := map[string]string{}
	for _, k := range keys {
		before, recorded := r.keyStates[k.digest]
		if recorded && digests[k.digest] == "" {
			if digests[k.digest], err = r.value(ctx, k.digest); err != nil {
				return err
			}
		}
		if !k.childWritten && (!k.parentWritten || recorded && digests[k.digest] == before) {
			continue
		}
		count, err := r.value(ctx, k.violations)
		if err != nil {
			return fmt.Errorf("could not check foreign key %s: %w", k.name, err)
		}
		found, _ := strconv.Atoi(count)
		if allowed, _ := strconv.Atoi(r.keyStates[k.violations]); found > allowed {
			return fmt.Errorf("%w: it violates foreign key %s (rows: %d); update or delete these rows too, "+
				"and note that session_replication_role = replica disables cascades", ErrRefused, k.name, found)
		}
	}
	return nil
}
