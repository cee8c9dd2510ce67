package clone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// sorted waits until a server accepts connections, and marks indexes invalid whose order this machine may not agree with: its C library or ICU has another version than the source's. PostgreSQL would only warn, and
// then not find rows. Until REINDEX no query uses such an index. It returns the indexes, with their databases. A standby can't be changed: it is refused instead.
func (h Home) sorted(ctx context.Context, c *Clone, server *process) (marked []string, err error) {
	config, err := h.config(c)
	if err != nil {
		return nil, err
	}
	// The first session at a database reads and writes much. So the one that finds the server ready is not thrown away.
	config.Database = c.database()
	config.RuntimeParams["jit"] = "off" // it would take longer than the queries
	var first *pgconn.PgConn
	err = h.awaitServer(ctx, c, server, func() reply {
		conn, err := pgconn.ConnectConfig(ctx, config)
		refused, ok := errors.AsType[*pgconn.PgError](err)
		switch {
		case ok && refused.Code == cannotConnectNow:
			return notYet
		case err != nil && !ok:
			return silent
		}
		first = conn // nil if there is no such database
		return accepts
	})
	if err != nil {
		return nil, err
	}
	if first == nil {
		config.Database = cmp.Or(c.Reachable, "template1")
		if first, err = pgconn.ConnectConfig(ctx, config); err != nil {
			return nil, err
		}
	}
	defer first.Close(context.WithoutCancel(ctx))
	databases, err := connectable(ctx, first, c.Templates || c.Standby)
	if err != nil {
		return nil, err
	}
	found := make([][]string, len(databases))
	var all errgroup.Group
	all.SetLimit(atOnce) // the first connection to a database takes long, as it reads all of the catalogs
	for i, database := range databases {
		all.Go(func() (err error) {
			conn := first
			if database != config.Database {
				to := config.Copy()
				to.Database = database
				if conn, err = pgconn.ConnectConfig(ctx, to); session.Unsupported(err) {
					return nil // this machine lacks its locale, so nobody can connect; the clone's notes say so
				} else if err != nil {
					return err
				}
				defer conn.Close(ctx)
			}
			if found[i], err = unsorted(ctx, conn, c); err != nil {
				return fmt.Errorf("could not check the collations of database %s: %w", pg.Text(database), err)
			}
			return nil
		})
	}
	if err := all.Wait(); err != nil {
		return nil, err
	}
	for i, database := range databases {
		if c.Once && len(found[i]) > 0 {
			c.Hidden = append(c.Hidden, HiddenIndexes{[]byte(database), found[i]})
			continue
		}
		for _, name := range found[i] {
			marked = append(marked, pg.Text(database+": "+name))
		}
	}
	if c.Standby && len(marked) > 0 {
		return nil, errors.New("cannot run a standby on this machine: its collation versions differ from the primary's, so these indexes would miss rows: " + strings.Join(marked, ", "))
	}
	return marked, nil
}

const atOnce = 8 // connections

// connectable are the databases that sessions may begin in. Their names are bytes, which the clone's description may not have as they are.
func connectable(ctx context.Context, conn *pgconn.PgConn, templates bool) (names []string, err error) {
	const halfDropped = -2 // DATCONNLIMIT_INVALID_DB
	r := conn.ExecParams(ctx, fmt.Sprintf("SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> %d AND (%t OR NOT datistemplate) ORDER BY datname", halfDropped, templates), nil, nil, nil, nil).Read()
	for _, row := range r.Rows {
		names = append(names, string(row[0]))
	}
	return names, r.Err
}

// changedDefault tells whether the collation of columns that name none has changed. 14 does not keep a database's version, but those of the C library's other
// collations, which initdb has written down.
const (
	changedDefault = `datcollversion IS DISTINCT FROM pg_database_collation_actual_version(oid)`
	changed14      = `datcollate NOT IN ('C', 'POSIX') AND EXISTS (SELECT FROM pg_collation WHERE collprovider = 'c' AND collversion <> pg_collation_actual_version(oid))`
)

// byParts are the indexes whose operator classes compare values part by part: arrays, rows, ranges and jsonb. The collations of the parts are in no row of pg_index.
const byParts = `SELECT indexrelid FROM pg_index WHERE indisvalid AND indclass::oid[] && ARRAY(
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

// unsorted finds a database's indexes on collations that changed, and marks them. 100 is the default collation (DEFAULT_COLLATION_OID).
func unsorted(ctx context.Context, conn *pgconn.PgConn, c *Clone) (names []string, err error) {
	byDefault := changedDefault
	if c.Major < 15 {
		byDefault = changed14
	}
	some := conn.ExecParams(ctx, byParts+" LIMIT 1", nil, nil, nil, nil).Read()
	if some.Err != nil {
		return nil, some.Err
	}
	within := parts
	if len(some.Rows) == 0 { // as mostly, and to plan the query for them takes long
		within = "part(whole, type, sorted) AS (SELECT 0::oid, 0::oid, 0::oid)"
	}
	// Asking for the version of each collation that there is would take longer than all else: OFFSET keeps it to those in use.
	with := "WITH RECURSIVE " + within + `, changed AS (
		SELECT oid FROM (SELECT oid, collversion FROM pg_collation WHERE oid <> 100 AND oid IN (SELECT unnest(indcollation::oid[]) FROM pg_index UNION ALL SELECT sorted FROM part) OFFSET 0) used
			WHERE collversion IS DISTINCT FROM pg_collation_actual_version(oid)
		UNION ALL SELECT 100::oid FROM pg_database WHERE datname = current_database() AND ` + byDefault + `) `
	where := `indisvalid AND (indcollation::oid[] && ARRAY(SELECT oid FROM changed) OR indexrelid = ANY(ARRAY(
		SELECT attrelid FROM pg_attribute WHERE attrelid = ANY(ARRAY(` + byParts + `)) AND atttypid IN (SELECT whole FROM part WHERE sorted IN (SELECT oid FROM changed)))))`
	query := with + "UPDATE pg_index SET indisvalid = false WHERE " + where + " RETURNING indexrelid::regclass"
	if c.Standby {
		query = with + "SELECT indexrelid::regclass FROM pg_index WHERE " + where
	}
	if c.Once {
		query = with + "SELECT indexrelid FROM pg_index WHERE " + where
	}
	r := conn.ExecParams(ctx, query, nil, nil, nil, nil).Read()
	for _, row := range r.Rows {
		names = append(names, string(row[0]))
	}
	return names, r.Err
}
