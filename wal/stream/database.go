package stream

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"
)

// This file chooses the database of an SQL connection whose connection string names none.

// MaintenanceDatabase is used if a connection string names no database, and the one with the role's name is refused.
const MaintenanceDatabase = "postgres"

// lastDatabase has the database that last admitted a role, keyed by describe. The server logs each refusal, and a node
// connects every few seconds.
var lastDatabase sync.Map

// connectAnyDatabase tries the database with the role's name, as libpq does, and then MaintenanceDatabase. If both are
// refused, it reports the latter, since few replication roles have a database of their own.
func (via Connector) connectAnyDatabase(ctx context.Context, conninfo string, cfg *pgconn.Config) (*Conn, error) {
	settings, err := parseSettings(conninfo)
	if err != nil {
		return nil, malformedConninfo(err)
	}
	maintenance := cfg.Copy()
	maintenance.Database = MaintenanceDatabase
	settings["dbname"] = MaintenanceDatabase
	named, err := settings.driverConfig() // .pgpass may have a line for that database
	if err != nil {
		return nil, err
	}
	maintenance.Password = cmp.Or(named.Password, cfg.Password)

	if _, known := lastDatabase.Load(describe(cfg)); !known {
		c, err := via.connectIfNoOwnDatabase(ctx, maintenance)
		switch {
		case err == nil:
			lastDatabase.Store(describe(cfg), MaintenanceDatabase)
			return c, nil
		case Passing(err):
			return nil, err
		}
		lastDatabase.Store(describe(cfg), cfg.Database) // asking again would not help
	}
	attempts := []*pgconn.Config{cfg, maintenance}
	if last, _ := lastDatabase.Load(describe(cfg)); last == MaintenanceDatabase {
		slices.Reverse(attempts)
	}
	var refusal error
	for _, attempt := range attempts {
		c, err := via.connect(ctx, attempt, SQL)
		if err == nil {
			lastDatabase.Store(describe(cfg), attempt.Database)
			return c, nil
		}
		if !dependsOnDatabase(err) {
			return nil, err
		}
		if attempt == maintenance {
			refusal = err
		}
	}
	return nil, refusal
}

// connectIfNoOwnDatabase connects to MaintenanceDatabase, and fails if there is a database with the role's name. Trying that
// one first would put an error into the log of most servers.
func (via Connector) connectIfNoOwnDatabase(ctx context.Context, maintenance *pgconn.Config) (*Conn, error) {
	c, err := via.connect(ctx, maintenance.Copy(), SQL)
	if err != nil {
		return nil, err
	}
	rows, err := c.rows(ctx, "SELECT 1 FROM pg_catalog.pg_database WHERE datname = session_user")
	if err == nil && len(rows) == 0 {
		return c, nil
	}
	c.Close()
	return nil, cmp.Or(err, errOwnDatabase)
}

var errOwnDatabase = errors.New("a database has the role's name")

// dependsOnDatabase reports whether a refused connection might succeed in another database.
func dependsOnDatabase(err error) bool {
	return errors.Is(err, ErrNoDatabase) || errors.Is(err, ErrNoHBA) || errors.Is(err, ErrPassword) || errors.Is(err, ErrNoPrivilege)
}
