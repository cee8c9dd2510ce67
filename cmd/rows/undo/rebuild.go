package undo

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
	"everpage/cmd/rows/rescue"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/undoguard"
	"everpage/pageapi"
)

// InterimPrefix begins the name under which a Rebuild creates its database.
const InterimPrefix = "everpage_undo_"

// interimComment marks that database until it has its own name.
const interimComment = "An unfinished everpage undo. Running the undo again drops this database."

// Rebuild is the undo of a DROP DATABASE whose name is free. That cannot be one transaction, so the database is built
// under another name and closed to all but superusers. The last transaction renames and opens it.
type Rebuild struct {
	*Outline
	Options
	guard      *undoguard.Guard
	properties properties
	report     *Report
}

// NewRebuild takes an outline that Rebuilds.
func NewRebuild(ctx context.Context, outline *Outline, options Options) (*Rebuild, error) {
	d := outline.dropped
	b := &Rebuild{Outline: outline, Options: options, report: emptyReport(d.Name, outline.Set)}
	switch {
	case d.refusal != "":
		return nil, b.RefuseDatabase(d.refusal)
	case d.rebuilt:
		b.report.Notes = append(b.report.Notes, noteUndone)
		return b, nil
	case len(b.Tables) > 0:
		return nil, b.RefuseDatabase("--table needs a database of that name, so create it first or omit the flag")
	}
	lost, err := b.unloggedRelations(ctx)
	if err != nil {
		return nil, err
	}
	if len(lost) > 0 && !b.SkipConflicts {
		return nil, b.RefuseDatabase(fmt.Sprintf("%s is lost (%s); --skip-conflicts restores the rest", rowout.Escape(lost[0].Object), lost[0].Reason))
	}
	b.report.LeftOut = append(append(b.report.LeftOut, lost...), d.leftOut...)
	if b.guard, err = b.newGuard(ctx); err != nil {
		return nil, err
	}
	if b.properties, err = b.readProperties(ctx); err != nil {
		return nil, err
	}
	if len(b.properties.of(propertyClosed)) > 0 {
		b.report.Notes = append(b.report.Notes, "as before its drop, the database refuses connections; see ALLOW_CONNECTIONS and CONNECTION LIMIT in ALTER DATABASE")
	}
	return b, nil
}

// Rehearse builds the database on a clone of the latest position.
func (b *Rebuild) Rehearse(ctx context.Context) (*Report, error) {
	if b.dropped.rebuilt {
		return b.report, nil
	}
	err := b.Source.Clone(ctx, b.Now, func(config *pgconn.Config) error { return b.run(ctx, config, false) })
	b.report.UndoXID = 0
	return b.report, err
}

// Apply builds the database on a server. config is that of a superuser in any other database.
func (b *Rebuild) Apply(ctx context.Context, config *pgconn.Config) (*Report, error) {
	if b.dropped.rebuilt {
		return b.report, nil
	}
	return b.report, b.run(ctx, config, true)
}

// maintenanceSettings keep those of the role and the database from getting in the way. Names pass as they are stored.
const maintenanceSettings = `SET role = none; SET search_path = pg_catalog; SET client_encoding = SQL_ASCII; SET statement_timeout = 0;
SET default_transaction_read_only = off; SET idle_session_timeout = 0; SET idle_in_transaction_session_timeout = 0;
SET standard_conforming_strings = on; SELECT set_config(name, '0', false) FROM pg_settings WHERE name = 'transaction_timeout'`

func connectForMaintenance(ctx context.Context, config *pgconn.Config) (database, error) {
	conn, err := pgconn.ConnectConfig(ctx, config)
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

func (b *Rebuild) run(ctx context.Context, config *pgconn.Config, verify bool) error {
	db, err := connectForMaintenance(ctx, config)
	if err != nil {
		return err
	}
	defer db.conn.Close(ctx)
	if err := b.claim(db, verify); err != nil {
		return explain(ctx, db.conn, err)
	}
	if err := b.build(db, config); err != nil {
		err = explain(ctx, db.conn, err)
		cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
		defer cancel()
		db.ctx = cleanup
		if db.conn.TxStatus() != 'I' {
			_ = db.exec("ROLLBACK") // if the session is lost, the next step fails too
		}
		if b.dropped.removeLeftover(db) != nil {
			err = fmt.Errorf("%w; database %s may remain until the undo runs again", err, b.dropped.interimName())
		}
		return errors.Join(ctx.Err(), b.RefuseDatabase(err.Error()))
	}
	b.report.Restored = append(b.report.Restored, "database "+b.dropped.Name)
	b.report.UndoXID, err = db.commit()
	return err
}

func (b *Rebuild) begin() string {
	return sqlscript.Begin("SQL_ASCII", sqlscript.Settings{Role: b.SettingsOf})
}

// claim checks the server, and keeps other runs in the same database away until the session ends.
func (b *Rebuild) claim(db database, verify bool) error {
	d := b.dropped
	checks := failIf("NOT current_setting('is_superuser')::boolean", "only a superuser can restore a dropped database", "Connect as one.") +
		b.guard.SQL(0, "") +
		fmt.Sprintf("BEGIN\nPERFORM pg_advisory_lock(hashtext('%s'));\nEXCEPTION WHEN lock_not_available THEN %s\nEND;\n", d.interimName(),
			raise("another undo is restoring this database", "Wait until it has finished.")) +
		failIf("EXISTS (SELECT FROM pg_database WHERE datname = "+session.Literal(d.Name)+")",
			"database "+d.Name+" has been created since the end of the history that the undo has read", undoguard.ExtendHistory)
	probe, err := b.guard.SendProbe(db.ctx, db.conn, b.begin()+";\n"+block(checks))
	if err != nil || !verify || probe.Conclusive() {
		return err
	}
	received, err := probe.Await(db.ctx, b.Source.Pages, b.Now.Branch, b.Wait)
	if err != nil || received {
		return err
	}
	return b.RefuseDatabase("nothing shows that it was dropped on this server, whose latest commits are not in the same history in Everpage")
}

// build leaves the last transaction open.
func (b *Rebuild) build(db database, config *pgconn.Config) error {
	d := b.dropped
	interim := d.interimName()
	if err := d.removeLeftover(db); err != nil {
		return err
	}
	if err := db.exec(b.properties.of(propertyCreation)[0].statement(interim) + " ALLOW_CONNECTIONS false CONNECTION LIMIT 0"); err != nil {
		return err
	}
	// A role that is missing should fail the undo before the copy, and not after it.
	finish := b.properties.of(propertyAttribute, propertyGrant).statements(interim)
	open := fmt.Sprintf("COMMENT ON DATABASE %[1]s IS '%[2]s'; ALTER DATABASE %[1]s ALLOW_CONNECTIONS true;\n", interim, interimComment)
	if err := db.exec("BEGIN;\n" + finish + "ROLLBACK;\n" + open + b.properties.of(propertySetting).statements(interim)); err != nil {
		return err
	}
	config = config.Copy()
	config.Database = interim
	oid, err := b.fill(db.ctx, config)
	if err != nil {
		return err
	}
	// A run that is connected to another database does not see the advisory lock.
	replaced := failIf(fmt.Sprintf("NOT EXISTS (SELECT FROM pg_database WHERE oid = '%s')", oid), "another undo has replaced database "+interim, "Run only one.")
	rename := fmt.Sprintf("ALTER DATABASE %s RENAME TO %s;\n", interim, pgx.Identifier{d.Name}.Sanitize())
	return db.exec("BEGIN;\n" + finish + rename + block(replaced) + ";\n" + b.mark(len(b.report.LeftOut) == 0))
}

func (b *Rebuild) mark(whole bool) string {
	emit, _ := undomark.Emit(b.XIDs(), fmt.Sprint(whole))
	return "SELECT " + emit
}

// fill copies the dropped database from a clone, and returns the OID of the copy. The transaction has a mark, so that it is
// not taken for an accident.
func (b *Rebuild) fill(ctx context.Context, to *pgconn.Config) (oid string, _ error) {
	at := pageapi.Position{Branch: b.Now.Branch, LSN: b.dropped.Drop.Start}
	cluster, err := b.catalogs().Cluster(ctx, at.LSN)
	if err != nil {
		return "", err
	}
	old, err := b.catalogOf(ctx, b.dropped.OID, at.LSN)
	if err != nil {
		return "", err
	}
	err = b.openSource().Clone(ctx, at, func(from *pgconn.Config) error {
		from = from.Copy()
		from.Database = old.Database
		from.RuntimeParams = session.Params(cluster.Major)
		dumper, err := rescue.NewDumper(ctx, b.Bin, int(cluster.Major), from, from.Database)
		if err != nil {
			return err
		}
		if err := b.describeContents(ctx, from); err != nil {
			return err
		}
		db, err := connectForMaintenance(ctx, to)
		if err != nil {
			return err
		}
		defer db.conn.Close(ctx)
		rows, err := session.Query(ctx, db.conn, "SELECT oid FROM pg_database WHERE datname = current_database()")
		if err != nil {
			return err
		}
		oid = rows[0][0]
		if err := b.compareExtensions(ctx, from, db.conn); err != nil {
			return err
		}
		if err := db.exec(b.begin() + ";\n" + b.mark(false) + ";\n" + sqlscript.UseDatabaseOutput); err != nil {
			return err
		}
		return dumper.CopyDatabase(ctx, db.conn, old.Encoding)
	})
	return oid, err
}

// copiedTables lists those of which pg_dump writes all rows.
const copiedTables = `SELECT oid::regclass FROM pg_class c WHERE relkind = 'r' AND relpersistence = 'p' AND oid >= 16384
	AND NOT ` + inExtension + " ORDER BY oid"

const inExtension = "EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))"

// describeContents fills the report from a clone of the dropped database, and fails if that cannot be copied exactly.
func (b *Rebuild) describeContents(ctx context.Context, config *pgconn.Config) error {
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	if err := session.Exec(ctx, conn, b.begin()+";\n"+sqlscript.CheckDatabase+"ROLLBACK"); err != nil {
		return err
	}
	facts, err := session.Query(ctx, conn, `SELECT EXISTS (TABLE pg_publication), EXISTS (SELECT FROM pg_extension WHERE extname = 'timescaledb'),
		(SELECT string_agg(oid::regclass::text, ', ' ORDER BY oid) FROM pg_class c WHERE relkind = 'r' AND `+inExtension+")")
	if err != nil {
		return err
	}
	r := b.report
	if facts[0][0] == "t" {
		r.Notes = append(r.Notes, "logical replication slots were dropped with the database, so its subscribers must be set up again")
	}
	if facts[0][1] == "t" {
		return errors.New("extension timescaledb needs its own steps around pg_restore")
	}
	if members := session.Display(ctx, conn, facts[0][2]); members != "" {
		r.Notes = append(r.Notes, "these tables of extensions get their initial rows, and those that pg_dump writes: "+members)
	}
	invalid, err := rescue.InvalidIndexes(ctx, conn)
	if err != nil {
		return err
	}
	for _, x := range invalid {
		r.Notes = append(r.Notes, session.Display(ctx, conn, x.Note))
	}
	tables, err := session.Query(ctx, conn, copiedTables)
	if err != nil {
		return err
	}
	for _, t := range tables {
		counts, err := database{ctx, conn}.count("ONLY "+t[0], "true")
		if err != nil {
			return err
		}
		if counts[0] > 0 {
			name := session.Display(ctx, conn, t[0])
			r.Tables = append(r.Tables, rowout.Total{Database: r.Database, Table: name, Inserted: counts[0]})
			r.SelectedTables = append(r.SelectedTables, rowout.Total{Database: r.Database, Table: name, Deleted: counts[0]})
		}
	}
	return nil
}

func (d *droppedDatabase) interimName() string {
	return fmt.Sprintf("%s%d_%x", InterimPrefix, d.OID, uint64(d.Drop.End))
}

// removeLeftover drops the database of an interrupted Rebuild. Besides its name, it must have the properties that build gives it
// in its first or second transaction.
func (d *droppedDatabase) removeLeftover(db database) error {
	ours, err := db.holds(fmt.Sprintf(`pg_catalog.current_setting('is_superuser')::boolean AND EXISTS (
		SELECT FROM pg_catalog.pg_database d JOIN pg_catalog.pg_roles r ON r.oid = datdba WHERE datname = '%s' AND rolsuper AND datconnlimit = 0
			AND coalesce(pg_catalog.shobj_description(d.oid, 'pg_database') = '%s', NOT datallowconn))`, d.interimName(), interimComment))
	if err != nil || !ours {
		return err
	}
	return db.exec("DROP DATABASE " + d.interimName() + " WITH (FORCE)")
}
