package rescue

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// oidColumnsQuery lists the columns of type oid, also through domains (such as lo) and arrays, and whether each is an array.
const oidColumnsQuery = `WITH RECURSIVE t(attname, typ, is_array) AS (
		SELECT attname, atttypid, false FROM pg_attribute WHERE attrelid = $1::oid AND attnum > 0 AND NOT attisdropped
		UNION SELECT attname, CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, is_array OR typtype <> 'd'
			FROM t JOIN pg_type ON oid = typ WHERE typtype = 'd' OR typcategory = 'A')
	SELECT quote_ident(attname), is_array, attname FROM t WHERE typ = 'oid'::regtype ORDER BY 1`

// largeObjectChunk is how many bytes of a large object travel in one row.
const largeObjectChunk = "262144"

// chunksQuery reads the referenced large objects. The last chunk of each is short, or empty, so equal chunks mean equal
// sizes. The first chunk has the object's owner and grants, as pairs of a privilege and a role, which is empty for PUBLIC.
// They are data, not statements: code of the source's users may have run in the source's session.
const chunksQuery = `SELECT m.oid, start, lo_get(m.oid, start, ` + largeObjectChunk + `), CASE start WHEN 0 THEN
		ARRAY(SELECT ARRAY[privilege_type, coalesce(rolname::text, '')] FROM aclexplode(lomacl) LEFT JOIN pg_roles r ON r.oid = grantee WHERE grantee <> lomowner
			UNION ALL SELECT ARRAY['OWNER', pg_get_userbyid(lomowner)::text]) END
	FROM pg_largeobject_metadata m, generate_series(0, coalesce((SELECT pageno::bigint * (current_setting('block_size')::int / 4) + length(data)
		FROM pg_largeobject WHERE loid = m.oid ORDER BY pageno DESC LIMIT 1), 0), ` + largeObjectChunk + `) start
	WHERE m.oid IN (TABLE ` + referenced + `)`

// referenced is a table on the source with the values of the oid columns.
const referenced = "pg_temp.everpage_referenced"

// restoreLargeObjects creates the objects that the target lacks, under their old OIDs, and never writes to the others.
// Its verb is the level and its text the advice with which it reports one that differs.
const restoreLargeObjects = `DECLARE
    changed text;
    c record;
    pair text[];
    statement text;
BEGIN
    SELECT string_agg(DISTINCT loid::text, ', ') INTO changed FROM pg_temp.everpage_large_objects LEFT JOIN pg_largeobject_metadata m ON m.oid = loid
        WHERE CASE WHEN m.oid IS NOT NULL THEN lo_get(m.oid, start, ` + largeObjectChunk + `) <> data END;
    IF changed IS NOT NULL THEN
        RAISE %s 'large objects that the rows refer to have different contents in the destination: %%; %s', left(changed, 200);
    END IF;
    DELETE FROM pg_temp.everpage_large_objects WHERE loid IN (SELECT oid FROM pg_largeobject_metadata);
    PERFORM lo_create(loid) FROM pg_temp.everpage_large_objects WHERE start = 0;
    PERFORM lo_put(loid, start, data) FROM pg_temp.everpage_large_objects;
    FOR c IN SELECT loid, privileges FROM pg_temp.everpage_large_objects WHERE start = 0 LOOP
        FOREACH pair SLICE 1 IN ARRAY c.privileges LOOP
            statement := format(CASE pair[1] WHEN 'SELECT' THEN 'GRANT SELECT ON LARGE OBJECT %%s TO %%s' WHEN 'UPDATE' THEN 'GRANT UPDATE ON LARGE OBJECT %%s TO %%s'
                ELSE 'ALTER LARGE OBJECT %%s OWNER TO %%s' END, c.loid, CASE pair[2] WHEN '' THEN 'PUBLIC' ELSE quote_ident(pair[2]) END);
            BEGIN
                EXECUTE statement;
            EXCEPTION WHEN undefined_object OR insufficient_privilege THEN
                RAISE WARNING 'could not %%: %%', statement, SQLERRM;
            END;
        END LOOP;
    END LOOP;
END`

const (
	chunks       = "pg_temp.everpage_large_objects"
	createChunks = "CREATE TEMPORARY TABLE " + chunks + " (loid oid, start bigint, data bytea, privileges text[]) ON COMMIT DROP"
)

// LargeObjectStatements restore large objects, in this order. Copy reads the output of DumpLargeObjects into Table.
type LargeObjectStatements struct{ Table, Create, Copy, Restore string }

// DumpLargeObjects writes the large objects with the given OIDs as COPY text.
func DumpLargeObjects(ctx context.Context, from *pgconn.PgConn, w io.Writer, oids []string) (*LargeObjectStatements, error) {
	query := strings.Replace(chunksQuery, "TABLE "+referenced, "SELECT unnest('{"+strings.Join(oids, ",")+"}'::oid[])", 1)
	_, err := from.CopyTo(ctx, w, "COPY ("+query+") TO STDOUT")
	return &LargeObjectStatements{chunks, createChunks, "COPY " + chunks + " FROM stdin",
		sqlscript.Do(fmt.Sprintf(restoreLargeObjects, "EXCEPTION", "other objects have taken their OIDs"))}, err
}

// copyLargeObjects brings along the large objects that the table's rows refer to.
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
	err = j.source.reading(ctx, j.table, func() error {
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
	if err := j.sink.exec(ctx, createChunks); err != nil {
		return err
	}
	if _, err := j.sink.copy(ctx, chunks, []string{"loid", "start", "data", "privileges"}, chunksQuery); err != nil {
		return err
	}
	level, advice := "EXCEPTION", "rescue into another database, or keep the current contents with --skip-conflicts"
	if j.SkipConflicts {
		level, advice = "WARNING", "they keep their current contents"
	}
	return j.sink.exec(ctx, sqlscript.Do(fmt.Sprintf(restoreLargeObjects, level, advice))+";\nDROP TABLE "+chunks)
}
