package masking

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// relation is a table or a materialized view.
type relation struct {
	oid, name, filenode string
	searchPath          string // as set for its owner or the database; may be empty
}

// relations lists the rows c of pg_class that satisfy a condition.
func (r *run) relations(ctx context.Context, condition string) ([]relation, error) {
	rows, err := session.Query(ctx, r.conn, `SELECT oid, format('%s.%I', relnamespace::regnamespace, relname), pg_relation_filenode(oid),
			(SELECT substr(s, length('search_path=') + 1) FROM pg_db_role_setting, unnest(setconfig) s
			WHERE starts_with(s, 'search_path=') AND setrole IN (0, relowner) AND setdatabase IN (0, `+databaseOID+`)
			ORDER BY setrole DESC, setdatabase DESC LIMIT 1)
		FROM pg_class c WHERE relpersistence <> 't' AND `+condition+` ORDER BY oid`)
	list := make([]relation, len(rows))
	for i, row := range rows {
		list[i] = relation{oid: row[0], name: row[1], filenode: row[2], searchPath: row[3]}
	}
	return list, err
}

const databaseOID = "(SELECT oid FROM pg_database WHERE datname = current_database())"

// ownerSession runs VACUUM, ANALYZE and REFRESH. PostgreSQL executes the functions that these call as the relation's
// owner, but without that role's settings. It also reads tables, for which the planner parses the functions of their indexes.
type ownerSession struct {
	conn        *pgconn.PgConn
	defaultPath string
}

func (r *run) connectOwner(ctx context.Context) (*ownerSession, error) {
	conn, err := pgconn.ConnectConfig(ctx, session.ForQuery(r.config, r.config.Database))
	if err != nil {
		return nil, err
	}
	rows, err := session.Query(ctx, conn, "SHOW search_path")
	if err != nil {
		conn.Close(ctx)
		return nil, err
	}
	return &ownerSession{conn: conn, defaultPath: rows[0][0]}, nil
}

// searchPath returns the path of a relation's owner, followed by the default one.
func (s *ownerSession) searchPath(rel relation) string {
	return strings.Trim(rel.searchPath+","+s.defaultPath, ", ")
}

// exec runs a command in which %s stands for the relation.
func (s *ownerSession) exec(ctx context.Context, command string, rel relation) error {
	command = fmt.Sprintf(command, rel.name)
	_, err := session.Query(ctx, s.conn, "SELECT pg_catalog.set_config('search_path', $1, false)", s.searchPath(rel))
	if err == nil {
		err = session.Exec(ctx, s.conn, command)
	}
	if err != nil {
		return fmt.Errorf("%s failed after the --init script: %w", pg.Text(command), err)
	}
	return nil
}
