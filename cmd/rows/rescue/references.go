package rescue

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/objectplan"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/trace/reference"
	"everpage/cmd/rows/trace/rowtrace"
)

// This file keeps a restored foreign key from tying rows to parents that have only taken the keys of their own. The
// decision must work in a script, so the destination gets a description of each referenced row, and compares its own.
//
// For example, orders is dropped, customer 1 is deleted, and a new customer gets that ID. The restored foreign key would
// be valid, and the new customer would have the old orders. Such a parent is a stranger. In the SQL, p is a row of the
// parent, s a row of the child, and r the description of an old parent.

// referencedRows is the destination's table of those descriptions; see sendReferenced.
const referencedRows = "pg_temp.everpage_referenced"

// foreignKeysQuery describes the foreign keys $1 of the source that connect logged tables and lead to none of the tables
// $2. A row has the constraint's OID; the parent's OID, its name and whether it is partitioned; and the last two for
// the child.
const foreignKeysQuery = `SELECT k.oid, confrelid, confrelid::regclass, p.relkind = 'p', conrelid::regclass, c.relkind = 'p'
FROM pg_constraint k JOIN pg_class p ON p.oid = confrelid JOIN pg_class c ON c.oid = conrelid
WHERE k.oid = ANY ($1::oid[]) AND confrelid <> ALL ($2::oid[]) AND p.relpersistence = 'p' AND c.relpersistence = 'p' ORDER BY 1`

// restoredKey is a row of foreignKeysQuery.
type restoredKey struct {
	reference.ForeignKey
	created         string // an SQL condition: the destination has created this foreign key
	label           string
	parentOID, name string // of the parent
	parents, rows   string // FROM items for the two tables
}

// checkReferences fails unless each referenced row of a table that was not rescued is the one that had its key in the
// source. It follows the creation of the foreign keys, which has locked those tables against writers.
func (r *restorer) checkReferences(ctx context.Context) error {
	keys := map[string]objectplan.ForeignKey{}
	for _, key := range r.plan.ForeignKeys {
		keys[key.OID] = key
	}
	array := func(oids []string) string { return "{" + strings.Join(oids, ",") + "}" }
	rows, err := session.Query(ctx, r.source.conn, foreignKeysQuery, array(slices.Collect(maps.Keys(keys))), array(r.plan.Tables))
	if err != nil {
		return err
	}
	for _, row := range rows {
		key := keys[row[0]]
		k := restoredKey{
			created: key.Created, label: key.Label, parentOID: row[1], name: row[2],
			parents: rowsOf(row[2], row[3] == "t"), rows: rowsOf(row[4], row[5] == "t"),
		}
		k.ForeignKey, err = reference.ReadForeignKey(ctx, r.source.conn, key.OID)
		if err != nil {
			return err
		}
		if err := r.checkReference(ctx, k); err != nil {
			return fmt.Errorf("could not restore %s, so nothing was written: %w", k.label, err)
		}
	}
	return nil
}

// checkReference checks one foreign key. A row of the destination is the referenced one if it is the last version that the
// history knows, or if it has the old values.
func (r *restorer) checkReference(ctx context.Context, k restoredKey) error {
	columns, err := columnsOf(ctx, r.source.conn, k.parentOID)
	if err != nil {
		return err
	}
	key := slices.DeleteFunc(slices.Clone(columns), func(c column) bool { return !slices.Contains(k.Key, c.name) })
	if err := r.sendReferenced(ctx, k, key, columns); err != nil {
		return err
	}
	count := func(digest string) string {
		return session.Literal(fmt.Sprintf(countStrangers, k.parents, digestOf(key), digest, k.referenced()))
	}
	check := fmt.Sprintf(refuseStrangers, k.created, count(digestOf(columns)), count("''"), session.Literal(k.name), r.TrustKeys)
	return r.sink.exec(ctx, sqlscript.UseDatabasePath+sqlscript.Do(check)+";\n"+sqlscript.UseFixedSettings+"DROP TABLE "+referencedRows)
}

// referenced tests whether row p of the parent has children.
func (k restoredKey) referenced() string {
	return fmt.Sprintf("EXISTS (SELECT FROM %s s WHERE %s)", k.rows, k.Elsewhere().Refers("s", "p"))
}

// sendReferenced fills referencedRows. Each row has a digest of the key; one of all values, or NULL if equal values prove
// nothing; and the xmin of the last version, or 0 if the row has given up its key.
func (r *restorer) sendReferenced(ctx context.Context, k restoredKey, key, columns []column) error {
	if err := session.Exec(ctx, r.source.conn, "BEGIN; SET LOCAL timezone = 'UTC'"); err != nil {
		return err
	}
	j := &job{Request: Request{TrustKeys: r.TrustKeys}, source: r.source, history: r.history}
	holders, _, err := j.traceKeys(ctx, keyQuestion{
		table: k.parentOID,
		key:   rawNames(key),
		rows:  k.parents + " p WHERE " + k.referenced(),
		keep:  func(rowtrace.Holder) bool { return true },
	})
	if err != nil {
		return err
	}
	for _, note := range j.result.Notes {
		if !slices.Contains(r.result.Notes, note) {
			r.result.Notes = append(r.result.Notes, note)
		}
	}
	err = r.sink.exec(ctx, "CREATE TEMPORARY TABLE "+referencedRows+" (key text, digest text, latest xid) ON COMMIT DROP")
	if err != nil {
		return err
	}
	// Only a row that was written since has a holder. It is Unidentified if it may live on under another key.
	query := fmt.Sprintf("SELECT %s, CASE WHEN NOT %s THEN %s END, coalesce(holder.latest, p.xmin) FROM %s p %s WHERE %s",
		digestOf(key), reference.Unidentified, digestOf(columns), k.parents, holders.Join(), k.referenced())
	err = r.source.underUserPath(ctx, func() error {
		_, err := r.sink.copy(ctx, referencedRows, []string{"key", "digest", "latest"}, query)
		return err
	})
	if err != nil {
		return err
	}
	return session.Exec(ctx, r.source.conn, "ROLLBACK")
}

// digestOf hashes the text of some columns of row p.
func digestOf(columns []column) string {
	text := "ROW(" + fields("p", columns) + ")::pg_catalog.text"
	return "pg_catalog.encode(pg_catalog.substr(pg_catalog.sha256(pg_catalog.textsend(" + text + ")), 1, 15), 'base64')"
}

// countStrangers counts the referenced rows that are not known to be the same, and among them those that are known not to
// be. It takes the parent, the digests of p's key and of its values, and the test whether p has children.
const countStrangers = `SELECT pg_catalog.count(*), pg_catalog.count(*) FILTER (WHERE r.latest = '0')
FROM %s p LEFT JOIN ` + referencedRows + ` r ON r.key = %s
WHERE r.latest IS DISTINCT FROM p.xmin AND r.digest IS DISTINCT FROM %s AND %s`

// refuseStrangers takes a test whether the foreign key was created; countStrangers with the digest of all values, and
// without it for a parent that has lost a column; the parent's name; and TrustKeys.
const refuseStrangers = `DECLARE
    doubtful bigint;
    replaced bigint;
BEGIN
    IF NOT %s THEN
        RETURN;
    END IF;
    BEGIN
        EXECUTE %s INTO doubtful, replaced;
    EXCEPTION WHEN undefined_column THEN
        EXECUTE %s INTO doubtful, replaced;
    END;
    IF replaced > 0 THEN
        RAISE '%% rows of %% have taken the keys of rows that the rescued ones referred to: "everpage undo --skip-conflicts" restores a dropped table without those, and without --definition all rows go into a new table', replaced, %[4]s;
    ELSIF doubtful > 0 AND NOT %[5]t THEN
        RAISE '%% referenced rows of %% are different now, and ` + trustAdvice + `', doubtful, %[4]s;
    END IF;
END`
