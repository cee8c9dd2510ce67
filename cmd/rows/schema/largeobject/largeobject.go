// Package largeobject copies large objects from a clone to a destination, under their old OIDs.
//
// They travel as rows of a temporary table, one for each chunk, so that a script can carry them. A large object of
// 300 KiB is two rows: (its OID, 0, 256 KiB, its owner and grants) and (its OID, 262144, the rest, NULL).
package largeobject

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/sqlscript"
)

// largeObjectChunk is how many bytes of a large object travel in one row.
const largeObjectChunk = "262144"

// chunksQuery reads the referenced large objects. The last chunk of each is short, or empty, so equal chunks mean equal
// sizes. The first chunk has the object's owner and grants, as pairs of a privilege and a role, which is empty for PUBLIC.
// They are data, not statements: code of the source's users may have run in the source's session.
//
// An object's size comes from its last row in pg_largeobject, whose pages hold a quarter of a block each.
const chunksQuery = `SELECT m.oid, start, lo_get(m.oid, start, ` + largeObjectChunk + `), CASE start WHEN 0 THEN
		ARRAY(SELECT ARRAY[privilege_type, coalesce(rolname::text, '')] FROM aclexplode(lomacl) LEFT JOIN pg_roles r ON r.oid = grantee WHERE grantee <> lomowner
			UNION ALL SELECT ARRAY['OWNER', pg_get_userbyid(lomowner)::text]) END
	FROM pg_largeobject_metadata m, generate_series(0, coalesce((SELECT pageno::bigint * (current_setting('block_size')::int / 4) + length(data)
		FROM pg_largeobject WHERE loid = m.oid ORDER BY pageno DESC LIMIT 1), 0), ` + largeObjectChunk + `) start
	WHERE m.oid IN (%s)`

// restoreLargeObjects creates the objects that the destination lacks, under their old OIDs, and never writes to the
// others. It takes the level of RAISE and the advice with which it reports one that differs. An owner or a grant that
// cannot be restored, as when the role is gone, causes only a warning.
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

// The temporary table of chunks, and the statement that creates it.
const (
	Table       = "pg_temp.everpage_large_objects"
	CreateTable = "CREATE TEMPORARY TABLE " + Table + " (loid oid, start bigint, data bytea, privileges text[]) ON COMMIT DROP"
)

// Chunks returns a query for the rows of Table. oids is a query for the large objects.
func Chunks(oids string) string { return fmt.Sprintf(chunksQuery, oids) }

// Restore returns the statement that creates the large objects in Table. It reports one that exists with other contents
// at a level of RAISE, with some advice.
func Restore(level, advice string) string {
	return sqlscript.Do(fmt.Sprintf(restoreLargeObjects, level, advice))
}

// Statements restore large objects, in this order. Copy reads the output of Dump into Table.
type Statements struct{ Table, Create, Copy, Restore string }

// Dump writes the large objects with the given OIDs as COPY text.
func Dump(ctx context.Context, from *pgconn.PgConn, w io.Writer, oids []string) (*Statements, error) {
	query := Chunks("SELECT unnest('{" + strings.Join(oids, ",") + "}'::oid[])")
	_, err := from.CopyTo(ctx, w, "COPY ("+query+") TO STDOUT")
	return &Statements{Table, CreateTable, "COPY " + Table + " FROM stdin", Restore("EXCEPTION", "other objects have taken their OIDs")}, err
}
