// Package masking runs an administrator's script in a database, and then erases the old values from the database's files.
// It reports what the script has changed, and refuses a result with copies of the old values.
// It needs a server without other clients. After an error, that server must be discarded.
package masking

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/endpoint/masking/leftover"
	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// ErrRefused marks a failure that the script or the data has caused, and that another attempt would have too.
var ErrRefused = errors.New("the result of the --init script is refused")

// Options describes a run.
type Options struct {
	Major            pg.Major
	Script           string
	KeepLargeObjects bool     // do not mark the existing ones for RemoveLargeObjects
	InheritsMask     bool     // the custom settings are those of an earlier script
	Accepted         []string // the names of findings
}

// run is the state of Run.
type run struct {
	Options
	config   *pgconn.Config
	conn     *pgconn.PgConn // its search path is pg_catalog; it evaluates no view and no index expression
	owner    *ownerSession  // for the commands that do
	notes    []string
	findings []finding

	// Recorded before the script.
	startLSN    string
	layouts     map[string]string // by the OID of the table
	namesBefore map[string]string // likewise
	keyStates   map[string]string // by the query that computes them
	sample      *leftover.Sample

	changes    map[string]leftover.Change // the committed ones, by the OID of the table
	rolledBack map[string]bool            // OIDs of the tables with writes that have not committed
	written    map[string]bool            // OIDs of the tables to rewrite
	changedAny bool                       // the script has changed or dropped a table
}

// Run masks the database of config, which is a superuser's and has session.Params. It returns notes for the administrator.
func Run(ctx context.Context, config *pgconn.Config, o Options) (notes []string, err error) {
	r := &run{
		Options: o, config: config, layouts: map[string]string{}, keyStates: map[string]string{},
		changes: map[string]leftover.Change{}, rolledBack: map[string]bool{}, written: map[string]bool{},
	}
	if r.conn, err = pgconn.ConnectConfig(ctx, config); err != nil {
		return nil, err
	}
	defer r.conn.Close(ctx)
	err = r.steps(ctx, r.configure, r.dropCustomSettings, r.dropOrphanedFiles, r.markLargeObjects, r.takeSample,
		r.recordTables, r.recordNames, r.recordKeys)
	if err != nil {
		return nil, fmt.Errorf("could not prepare for the --init script: %w", err)
	}
	user := session.ForQuery(config, config.Database)
	user.RuntimeParams["client_encoding"] = "UTF8"
	if err := RunScript(ctx, user, o.Script); err != nil {
		return nil, err
	}
	if r.owner, err = r.connectOwner(ctx); err != nil {
		return nil, err
	}
	defer r.owner.conn.Close(ctx)
	err = r.steps(ctx, r.findWritten, r.noteChanged, r.rewriteTables, r.checkKeys, r.refreshViews, r.searchLeftovers, r.checkFindings,
		r.eraseCatalogs, r.analyze, r.switchWAL)
	return r.notes, err
}

// switchWAL leaves a segment that may have images of old pages, because a restore contains the segment of its target.
func (r *run) switchWAL(ctx context.Context) error {
	return session.Exec(ctx, r.conn, "SELECT pg_switch_wal(); "+flushWAL)
}

// flushWAL commits a transaction that has written WAL.
const flushWAL = "SELECT pg_logical_emit_message(true, 'everpage', '')"

func (r *run) configure(ctx context.Context) error {
	return session.Exec(ctx, r.conn, "SET allow_system_table_mods = on; SET synchronous_commit = local; SET jit = off")
}

// steps calls functions in order, while event triggers are disabled.
func (r *run) steps(ctx context.Context, steps ...func(context.Context) error) error {
	return r.override(ctx, "pg_event_trigger", "evtenabled", "'D'", func() error {
		for _, step := range steps {
			if err := step(ctx); err != nil {
				return err
			}
		}
		return nil
	})
}

// override sets a column in all rows of a catalog while fn runs.
func (r *run) override(ctx context.Context, catalog, column, value string, fn func() error) error {
	restore, err := r.value(ctx, fmt.Sprintf(`WITH changed AS (UPDATE %[1]s SET %[2]s = %[3]s)
		SELECT string_agg(format('UPDATE %[1]s SET %[2]s = %%L WHERE oid = %%s', %[2]s, oid), ';') FROM %[1]s`, catalog, column, value))
	if err != nil {
		return err
	}
	if err := fn(); err != nil {
		return err
	}
	return session.Exec(ctx, r.conn, restore)
}

// value returns the first value of a query, or the empty string.
func (r *run) value(ctx context.Context, sql string, parameters ...string) (string, error) {
	rows, err := session.Query(ctx, r.conn, sql, parameters...)
	if err != nil || len(rows) == 0 {
		return "", err
	}
	return rows[0][0], nil
}
