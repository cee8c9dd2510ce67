package rescue

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/largeobject"
)

// This file copies the large objects of rescued rows. PostgreSQL does not record which rows refer to a large object, so
// any value of type oid counts as a reference if the source has a large object with that OID.

// oidColumnsQuery lists the columns of table $1 that have the type oid, also through domains (such as lo) and arrays.
// Each row has the quoted name, whether the column is an array, and the plain name.
const oidColumnsQuery = `WITH RECURSIVE t(attname, typ, is_array) AS (
		SELECT attname, atttypid, false FROM pg_attribute WHERE attrelid = $1::oid AND attnum > 0 AND NOT attisdropped
		UNION SELECT attname, CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, is_array OR typtype <> 'd'
			FROM t JOIN pg_type ON oid = typ WHERE typtype = 'd' OR typcategory = 'A')
	SELECT quote_ident(attname), is_array, attname FROM t WHERE typ = 'oid'::regtype ORDER BY 1`

// referenced is a table on the source with the values of the oid columns.
const referenced = "pg_temp.everpage_referenced"

// copyLargeObjects collects the values of the rescued oid columns, sends their large objects to a temporary table of the
// destination, and creates those that it lacks. One that exists with other contents is a conflict.
func (j *job) copyLargeObjects(ctx context.Context) error {
	columns, err := session.Query(ctx, j.source.conn, oidColumnsQuery, j.table.oid)
	columns = slices.DeleteFunc(columns, func(found []string) bool {
		return !slices.ContainsFunc(j.table.columns, func(c column) bool { return c.name == found[2] })
	})
	if err != nil || len(columns) == 0 {
		return err
	}
	var selects []string
	for _, c := range columns {
		value := c[0] + "::pg_catalog.oid"
		if c[1] == "t" {
			value = "pg_catalog.unnest(" + c[0] + "::pg_catalog.oid[])"
		}
		selects = append(selects, fmt.Sprintf("SELECT %s FROM %s", value, rowsOf(j.table.quoted(), j.table.partitioned)))
	}
	err = j.source.underPathOf(ctx, j.table, func() error {
		return session.Exec(ctx, j.source.conn, "CREATE TEMPORARY TABLE "+referenced+" AS "+strings.Join(selects, " UNION ALL "))
	})
	if err != nil {
		return err
	}
	count, err := session.Query(ctx, j.source.conn, "SELECT count(*) FROM pg_largeobject_metadata WHERE oid IN (TABLE "+referenced+")")
	if err != nil {
		return err
	}
	if j.result.LargeObjects, err = strconv.ParseInt(count[0][0], 10, 64); err != nil || j.result.LargeObjects == 0 {
		return err
	}
	if err := j.sink.exec(ctx, largeobject.CreateTable); err != nil {
		return err
	}
	if _, err := j.sink.copy(ctx, largeobject.Table, []string{"loid", "start", "data", "privileges"}, largeobject.Chunks("TABLE "+referenced)); err != nil {
		return err
	}
	level, advice := "EXCEPTION", "rescue into another database, or keep the current contents with --skip-conflicts"
	if j.SkipConflicts {
		level, advice = "WARNING", "they keep their current contents"
	}
	return j.sink.exec(ctx, largeobject.Restore(level, advice)+";\nDROP TABLE "+largeobject.Table)
}
