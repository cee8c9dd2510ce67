package apply

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/report"
	"everpage/cmd/rows/undo/undoguard"
	"everpage/wal/stream"
)

// This file restores a dropped database whose name is free. rebuildcopy.go copies its contents.

// interimComment marks the database that is being built, until it has its own name.
const interimComment = "An unfinished everpage undo. Running the undo again drops this database."

// Rebuild is the undo of a DROP DATABASE whose name is free. That cannot be one transaction, so the database is built
// under another name and closed to all but superusers. The last transaction renames and opens it.
type Rebuild struct {
	plan    *plan.Rebuild
	options Options
	report  *report.Report
}

// NewRebuild refuses a plan that loses contents, unless Options.SkipConflicts is set.
func NewRebuild(from *plan.Rebuild, options Options) (*Rebuild, error) {
	d := from.Outline.DroppedDatabase
	b := &Rebuild{plan: from, options: options, report: report.New(d.Name, len(from.Outline.Set.Transactions))}
	// Rebuilt says that an earlier undo has built the database, so that nothing remains to be done.
	if d.Rebuilt {
		b.report.Notes = append(b.report.Notes, report.NoteUndone)
		return b, nil
	}
	// The contents of unlogged relations are not in the history.
	lost := from.Unlogged
	if len(lost) > 0 && !b.options.SkipConflicts {
		return nil, b.plan.Outline.RefuseDatabase(fmt.Sprintf("%s is lost (%s); --skip-conflicts restores the rest", rowout.Escape(lost[0].Object), lost[0].Reason))
	}
	b.report.LeftOut = append(append(b.report.LeftOut, lost...), d.LeftOut...)
	if len(b.plan.Properties.Of(plan.PropertyClosed)) > 0 {
		b.report.Notes = append(b.report.Notes, "as before its drop, the database refuses connections; see ALLOW_CONNECTIONS and CONNECTION LIMIT in ALTER DATABASE")
	}
	return b, nil
}

// Rehearse builds the database on a clone of the latest position.
func (b *Rebuild) Rehearse(ctx context.Context) (*report.Report, error) {
	if b.plan.Outline.DroppedDatabase.Rebuilt {
		return b.report, nil
	}
	err := b.plan.Outline.Source.Clone(ctx, b.plan.Outline.Now, func(config *pgconn.Config) error { return b.run(ctx, config, toRehearse) })
	// The transaction committed only on the clone.
	b.report.UndoXID = 0
	return b.report, err
}

// Apply builds the database on a server. config is that of a superuser in any other database.
func (b *Rebuild) Apply(ctx context.Context, config *pgconn.Config) (*report.Report, error) {
	if b.plan.Outline.DroppedDatabase.Rebuilt {
		return b.report, nil
	}
	return b.report, b.run(ctx, config, toCommit)
}

// maintenanceSettings keep the settings of the role and the database from getting in the way. With SQL_ASCII, names pass
// as they are stored.
const maintenanceSettings = `SET role = none; SET search_path = pg_catalog; SET client_encoding = SQL_ASCII; SET statement_timeout = 0;
SET default_transaction_read_only = off; SET idle_session_timeout = 0; SET idle_in_transaction_session_timeout = 0;
SET standard_conforming_strings = on; SELECT set_config(name, '0', false) FROM pg_settings WHERE name = 'transaction_timeout'`

func connectForMaintenance(ctx context.Context, config *pgconn.Config) (database, error) {
	conn, err := stream.ConnectConfig(ctx, config)
	if err != nil {
		return database{}, err
	}
	db := database{ctx, conn}
	if err := db.exec(maintenanceSettings); err != nil {
		conn.Close(ctx)
		return database{}, err
	}
	return db, nil
}

// run builds the database and commits. If the build fails, it drops the unfinished database, even after ctx is canceled.
func (b *Rebuild) run(ctx context.Context, config *pgconn.Config, why purpose) error {
	db, err := connectForMaintenance(ctx, config)
	if err != nil {
		return err
	}
	defer db.conn.Close(ctx)
	if err := b.claim(db, why); err != nil {
		return explain(ctx, db.conn, err)
	}
	if err := b.build(db, config); err != nil {
		err = explain(ctx, db.conn, err)
		cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
		defer cancel()
		db.ctx = cleanup
		if inTransaction := db.conn.TxStatus() != 'I'; inTransaction {
			_ = db.exec("ROLLBACK") // if the session is lost, the next step fails too
		}
		if removeLeftover(db, b.plan.Outline.DroppedDatabase) != nil {
			err = fmt.Errorf("%w; database %s may remain until the undo runs again", err, b.plan.Outline.DroppedDatabase.InterimName())
		}
		// RoleNeeded asks for --settings-of, because computed values depend on settings in which roles differ.
		if _, ok := errors.AsType[*sqlscript.RoleNeeded](err); ok { // the caller has a better command to offer
			return err
		}
		return errors.Join(ctx.Err(), b.plan.Outline.RefuseDatabase(err.Error()))
	}
	b.report.Restored = append(b.report.Restored, "database "+b.plan.Outline.DroppedDatabase.Name)
	b.report.UndoXID, err = db.commit()
	return err
}

func (b *Rebuild) begin() string {
	return sqlscript.Begin("SQL_ASCII", sqlscript.Settings{Role: b.options.SettingsOf})
}

// claim checks the server, and keeps other runs in the same database away until the session ends.
//
// The role must be a superuser, the name must be free, and the drop must have committed on this server. If the server
// cannot show that itself, the probe must arrive in the history. The clone of a rehearsal is known to have that history.
func (b *Rebuild) claim(db database, why purpose) error {
	d := b.plan.Outline.DroppedDatabase
	const anyDatabase, noName = 0, ""
	checks := failIf("NOT current_setting('is_superuser')::boolean", "only a superuser can restore a dropped database", "Connect as one.") +
		b.plan.Guard.SQL(anyDatabase, noName) +
		fmt.Sprintf("BEGIN\nPERFORM pg_advisory_lock(hashtext('%s'));\nEXCEPTION WHEN lock_not_available THEN %s\nEND;\n", d.InterimName(),
			raise("another undo is restoring this database", "Wait until it has finished.")) +
		failIf("EXISTS (SELECT FROM pg_database WHERE datname = "+session.Literal(d.Name)+")",
			"database "+d.Name+" has been created since the end of the history that the undo has read", undoguard.ExtendHistory)
	probe, err := b.plan.Guard.SendProbe(db.ctx, db.conn, b.begin()+";\n"+block(checks))
	if err != nil || why == toRehearse || probe.Conclusive() {
		return err
	}
	received, err := probe.Await(db.ctx, b.plan.Outline.Source.Pages, b.plan.Outline.Now.Branch, b.options.Wait)
	if err != nil || received {
		return err
	}
	return b.plan.Outline.RefuseDatabase("nothing shows that it was dropped on this server, whose latest commits are not in the same history in Everpage")
}

// build creates the database under its interim name, gives it its settings, and copies its contents. A connection limit
// of 0 keeps all but superusers out. The last transaction restores its attributes, grants and name, and is left open for
// the caller to commit.
func (b *Rebuild) build(db database, config *pgconn.Config) error {
	d := b.plan.Outline.DroppedDatabase
	interim := d.InterimName()
	if err := removeLeftover(db, d); err != nil {
		return err
	}
	if err := db.exec(b.plan.Properties.Of(plan.PropertyCreation)[0].Statement(interim) + " ALLOW_CONNECTIONS false CONNECTION LIMIT 0"); err != nil {
		return err
	}
	// A role that is missing should fail the undo before the copy, and not after it.
	finish := b.plan.Properties.Of(plan.PropertyAttribute, plan.PropertyGrant).Statements(interim)
	open := fmt.Sprintf("COMMENT ON DATABASE %[1]s IS '%[2]s'; ALTER DATABASE %[1]s ALLOW_CONNECTIONS true;\n", interim, interimComment)
	if err := db.exec("BEGIN;\n" + finish + "ROLLBACK;\n" + open + b.plan.Properties.Of(plan.PropertySetting).Statements(interim)); err != nil {
		return err
	}
	config = config.Copy()
	config.Database = interim
	oid, err := b.copyContents(db.ctx, config)
	if err != nil {
		return err
	}
	// A run that is connected to another database does not see the advisory lock.
	replaced := failIf(fmt.Sprintf("NOT EXISTS (SELECT FROM pg_database WHERE oid = '%s')", oid), "another undo has replaced database "+interim, "Run only one.")
	rename := fmt.Sprintf("ALTER DATABASE %s RENAME TO %s;\n", interim, pgx.Identifier{d.Name}.Sanitize())
	return db.exec("BEGIN;\n" + finish + rename + block(replaced) + ";\n" + b.mark(len(b.report.LeftOut) == 0))
}

// mark returns the statement that marks a transaction in the WAL as this undo. whole says that nothing is left out.
func (b *Rebuild) mark(whole bool) string {
	emit, _ := undomark.Emit(b.plan.Outline.XIDs(), nil, fmt.Sprint(whole))
	return "SELECT " + emit
}

// removeLeftover drops the database of an interrupted Rebuild. Besides its name, it must have the properties that build gives it
// in its first or second transaction.
func removeLeftover(db database, d *plan.DroppedDatabase) error {
	ours, err := db.holds(fmt.Sprintf(`pg_catalog.current_setting('is_superuser')::boolean AND EXISTS (
		SELECT FROM pg_catalog.pg_database d JOIN pg_catalog.pg_roles r ON r.oid = datdba WHERE datname = '%s' AND rolsuper AND datconnlimit = 0
			AND coalesce(pg_catalog.shobj_description(d.oid, 'pg_database') = '%s', NOT datallowconn))`, d.InterimName(), interimComment))
	if err != nil || !ours {
		return err
	}
	return db.exec("DROP DATABASE " + d.InterimName() + " WITH (FORCE)")
}
