package clone

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/sortorder"
	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// byParts are the indexes whose operator classes compare values part by part: arrays, rows, ranges and jsonb. The collations of the parts are in no row of pg_index.
const byParts = `SELECT indexrelid FROM pg_index WHERE indisvalid AND indclass::oid[] && ` + classesOfParts

const classesOfParts = `ARRAY(
	SELECT oid FROM pg_opclass WHERE opcintype IN ('anyarray'::regtype, 'record'::regtype, 'anyrange'::regtype, 'anymultirange'::regtype, 'jsonb'::regtype))`

// parts has for the type of each such index all types within it, and their collations. jsonb sorts its strings by the default one (compareJsonbScalarValue).
const parts = `part(whole, type, sorted) AS (
	SELECT DISTINCT atttypid, atttypid, 0::oid FROM pg_attribute WHERE attrelid = ANY(ARRAY(` + byParts + `)) AND attnum > 0
	UNION
	SELECT whole, below.* FROM part, LATERAL (
		SELECT CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, 0 FROM pg_type WHERE oid = part.type
		UNION ALL SELECT atttypid, attcollation FROM pg_attribute WHERE attrelid = (SELECT typrelid FROM pg_type WHERE oid = part.type AND typrelid <> 0) AND attnum > 0 AND NOT attisdropped
		UNION ALL SELECT rngsubtype, rngcollation FROM pg_range WHERE rngtypid = part.type
		UNION ALL SELECT rngtypid, 0 FROM pg_range WHERE rngmultitypid = part.type
		UNION ALL SELECT 0, 100 WHERE part.type = 'jsonb'::regtype
	) below)`

// index is one whose order may depend on the machine.
type index struct {
	oid, name string
	verdict   sortorder.Verdict // the worst of its collations
}

// judgeIndexes compares the collations of a database and of its valid indexes with this machine's.
func judgeIndexes(ctx context.Context, conn *pgconn.PgConn, major pg.Major, record sortorder.Record) ([]index, sortorder.Findings, error) {
	rows, err := indexCollations(ctx, conn)
	if err != nil {
		return nil, nil, err
	}
	byCollation := map[string]sortorder.Finding{}
	for _, row := range rows {
		byCollation[row[2]] = sortorder.Finding{}
	}
	server := sortorder.On(conn, major)
	collations, err := server.Collations(ctx, slices.Collect(maps.Keys(byCollation)))
	if err != nil {
		return nil, nil, err
	}
	findings, err := server.Compare(ctx, record, collations)
	if err != nil {
		return nil, nil, err
	}
	for _, f := range findings {
		byCollation[fmt.Sprint(f.OID)] = f
	}
	var indexes []index
	for _, row := range rows {
		if len(indexes) == 0 || indexes[len(indexes)-1].oid != row[0] {
			indexes = append(indexes, index{oid: row[0]})
		}
		last := &indexes[len(indexes)-1]
		last.name = row[1]
		file, err := strconv.ParseUint(row[3], 10, 32)
		if err != nil {
			return nil, nil, err
		}
		f := record.OnIndex(byCollation[row[2]], pg.Oid(file))
		last.verdict = max(last.verdict, f.Verdict)
		i := slices.IndexFunc(findings, func(other sortorder.Finding) bool { return other.OID == f.OID })
		if i >= 0 && f.Verdict > findings[i].Verdict {
			findings[i] = f
		}
	}
	return indexes, findings, nil
}

// indexCollations returns an index's OID and name with each of its collations but C and POSIX and its file, index by index.
// Partitioned indexes are left out: they have no entries, and REINDEX would not make them valid again.
func indexCollations(ctx context.Context, conn *pgconn.PgConn) ([][]string, error) {
	some, err := session.Query(ctx, conn, byParts+" LIMIT 1")
	if err != nil {
		return nil, err
	}
	pairs := `SELECT indexrelid, unnest(indcollation::oid[]) FROM pg_index WHERE indisvalid
		UNION SELECT indexrelid, unnest(string_to_array(found[1], ' ')::oid[])
		FROM pg_index, regexp_matches(concat(indexprs, indpred), '` + sortorder.InputCollations + `', 'g') found WHERE indisvalid`
	if len(some) > 0 { // few databases have any, and to plan this takes long
		pairs = "WITH RECURSIVE " + parts + pairs +
			" UNION SELECT attrelid, sorted FROM pg_attribute JOIN part ON whole = atttypid WHERE attrelid = ANY(ARRAY(" + byParts + "))"
	}
	return session.Query(ctx, conn, `SELECT rel, rel::regclass, sorted, pg_relation_filenode(rel) FROM (`+pairs+`) p (rel, sorted)
		WHERE sorted NOT IN (0, 950, 951) AND pg_relation_filenode(rel) IS NOT NULL ORDER BY 1`)
}

// updateIndexes applies a SET clause to rows of pg_index.
func updateIndexes(ctx context.Context, conn *pgconn.PgConn, set string, oids []string) error {
	if len(oids) == 0 {
		return nil
	}
	_, err := session.Query(ctx, conn, "UPDATE pg_index SET "+set+" WHERE indexrelid = ANY ($1::oid[])", "{"+strings.Join(oids, ",")+"}")
	return err
}
