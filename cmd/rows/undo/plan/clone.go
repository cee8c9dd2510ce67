package plan

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file opens sessions on private clones: temporary servers that show the database as it was at a position.

// OnClone runs fn with a session on the plan's database, in a private clone of Outline.Now. The database may have been
// renamed, so a first session looks up its name. If the plan has no database, fn gets that session.
func (p *Plan) OnClone(ctx context.Context, fn func(*pgconn.PgConn) error) error {
	return p.Outline.Source.Clone(ctx, p.Outline.Now, func(config *pgconn.Config) error {
		conn, err := pgconn.ConnectConfig(ctx, config)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		if !p.hasDatabase() {
			return fn(conn)
		}
		name, err := session.Query(ctx, conn, "SELECT datname FROM pg_database WHERE oid = $1::oid", formatOID(p.DatabaseOID))
		if err != nil {
			return err
		}
		if len(name) == 0 {
			return fmt.Errorf("cannot undo transaction %d: database %q has been dropped since; this starts a server that has it: everpage clone create before --xid %[1]d --before",
				p.Outline.Set.First().XID, p.Database)
		}
		database, err := pgconn.ConnectConfig(ctx, session.ForDatabase(config, name[0][0]))
		if err != nil {
			return err
		}
		defer database.Close(ctx)
		return fn(database)
	})
}

// onCloneAt runs fn with a session on the plan's database, in a private clone of a position. fn also gets the session's
// configuration and the server's major version, as for pg_dump.
func (p *Plan) onCloneAt(ctx context.Context, at pg.LSN, fn func(*pgconn.PgConn, *pgconn.Config, pg.Major) error) error {
	cluster, err := p.Outline.Catalogs().Cluster(ctx, at)
	if err != nil {
		return err
	}
	return p.Outline.Source.Clone(ctx, pageapi.Position{Branch: p.Outline.Now.Branch, LSN: at}, func(config *pgconn.Config) error {
		config = config.Copy()
		config.Database, config.RuntimeParams = p.Database, session.Params(cluster.Major)
		config.RuntimeParams["jit"] = "off"
		conn, err := pgconn.ConnectConfig(ctx, config)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		return fn(conn, config, cluster.Major)
	})
}
