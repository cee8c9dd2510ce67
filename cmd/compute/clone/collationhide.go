package clone

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/sortorder"
	"everpage/cmd/internal/session"
)

// Commands read definitions from their private clones, so no index may become invalid there: pg_dump would omit it.
// Rebuilding would take as long as the database is large. Instead, indexes that this machine may sort differently are
// hidden from the planner alone, in the way that CREATE INDEX hides a new index from older transactions. The planner
// ignores an index with indcheckxmin while a transaction is running that is older than its row in pg_index
// (get_relation_info). Indexes that a branch has marked are made valid again, and hidden too.

// withoutUnsorted runs fn while no query on a private clone uses the indexes that its check has found.
func withoutUnsorted(ctx context.Context, config *pgconn.Config, c *Clone, fn func() error) error {
	if len(c.Misplaced) > 0 { // the settings of a role or a database would override the server's
		for _, name := range sortorder.TrustBounds {
			config.RuntimeParams[name] = "off"
		}
	}
	if len(c.Hidden) == 0 {
		return fn()
	}
	oldest, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return err
	}
	defer oldest.Close(context.WithoutCancel(ctx))
	if err := session.Exec(ctx, oldest, "BEGIN; SELECT pg_current_xact_id()"); err != nil {
		return err
	}
	for _, indexes := range c.Hidden {
		if err := indexes.hide(ctx, config); err != nil {
			return fmt.Errorf("could not keep queries from using indexes that this machine may sort differently: %w", err)
		}
	}
	if err := fn(); err != nil {
		return err
	}
	if err := session.Exec(ctx, oldest, "ROLLBACK"); err != nil {
		return fmt.Errorf("lost the session that kept queries from using indexes that this machine may sort differently: %w", err)
	}
	return nil
}

// HiddenIndexes are the indexes of one database that a command must not search.
type HiddenIndexes struct {
	Database []byte   `json:"database"` // a name need not be UTF-8
	OIDs     []string `json:"oids"`
}

func (h HiddenIndexes) hide(ctx context.Context, config *pgconn.Config) error {
	config = config.Copy()
	config.Database = string(h.Database)
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	return updateIndexes(ctx, conn, "indisvalid = true, indcheckxmin = true", h.OIDs)
}

// Hides reports whether an index of a private clone may be in another order than this machine's.
func (c *Clone) Hides(database, oid string) bool {
	return slices.ContainsFunc(c.Hidden, func(h HiddenIndexes) bool { return string(h.Database) == database && slices.Contains(h.OIDs, oid) })
}
