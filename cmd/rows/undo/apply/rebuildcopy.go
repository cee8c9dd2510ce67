package apply

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/schema/inventory"
	"everpage/cmd/rows/schema/objectplan"
	"everpage/cmd/rows/schema/pgdump"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/report"
	"everpage/pageapi"
)

// This file copies the contents of a dropped database from a clone into the empty database that rebuild.go has created,
// with pg_dump and pg_restore.

// copyContents copies the dropped database from a clone of the last position at which it was intact, and returns the OID
// of the copy. The copying transaction is marked as a partial undo, so that it is not taken for an accident.
func (b *Rebuild) copyContents(ctx context.Context, to *pgconn.Config) (oid string, _ error) {
	at := pageapi.Position{Branch: b.plan.Outline.Now.Branch, LSN: b.plan.Outline.DroppedDatabase.Drop.Start}
	cluster, err := b.plan.Outline.Catalogs().Cluster(ctx, at.LSN)
	if err != nil {
		return "", err
	}
	old, err := b.plan.Outline.CatalogOf(ctx, b.plan.Outline.DroppedDatabase.OID, at.LSN)
	if err != nil {
		return "", err
	}
	// The clones of OpenSource accept connections even if the database was closed before its drop.
	err = b.plan.Outline.OpenSource().Clone(ctx, at, func(from *pgconn.Config) error {
		from = from.Copy()
		from.Database = old.Database
		from.RuntimeParams = session.Params(cluster.Major)
		dumper, err := pgdump.NewDumper(ctx, b.plan.Options.Bin, int(cluster.Major), from, from.Database)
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
		const wholeUndo = false
		if err := db.exec(b.begin() + ";\n" + b.mark(wholeUndo) + ";\n" + sqlscript.UseDatabaseOutput); err != nil {
			return err
		}
		return dumper.CopyDatabase(ctx, db.conn, old.Encoding)
	})
	if err != nil {
		return "", err
	}
	return oid, b.checkCopy(ctx, to)
}

// checkCopy fails if the copy lacks something that the history lists. The copy still has its interim name. What
// only an extension lacks is left out with Options.SkipConflicts.
func (b *Rebuild) checkCopy(ctx context.Context, config *pgconn.Config) error {
	db, err := connectForMaintenance(ctx, config)
	if err != nil {
		return err
	}
	defer db.conn.Close(ctx)
	// The arguments excuse no object as failed or skipped. Check ignores the members of extensions.
	if err := db.exec("SET jit = off;\n" + b.plan.Inventory.Check(inventory.None, inventory.None)); err != nil {
		return err
	}
	// The query is empty if nothing belongs to an extension. Its rows begin with an object and a reason.
	query := b.plan.Inventory.MissingFromExtensions()
	if query == "" {
		return nil
	}
	missing, err := session.Query(ctx, db.conn, query)
	if err != nil {
		return err
	}
	for _, row := range missing {
		if !b.options.SkipConflicts {
			return fmt.Errorf("%s is lost (%s); --skip-conflicts restores the rest", rowout.Escape(row[0]), row[1])
		}
		b.report.LeftOut = append(b.report.LeftOut, report.LeftOut{Object: row[0], Reason: row[1]})
	}
	return nil
}

// copiedTables lists the tables of which pg_dump writes all rows: the user's permanent ones, outside of extensions.
const copiedTables = `SELECT oid::regclass FROM pg_class c WHERE relkind = 'r' AND relpersistence = 'p' AND oid >= 16384
	AND NOT ` + inExtension + " ORDER BY oid"

// inExtension tests whether relation c belongs to an extension.
const inExtension = "EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))"

// describeContents fills the report from a clone of the dropped database, and fails if that cannot be copied exactly.
func (b *Rebuild) describeContents(ctx context.Context, config *pgconn.Config) error {
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	// CheckDatabase fails if computed values depend on a setting in which roles differ. The user must then name a role.
	if err := session.Exec(ctx, conn, b.begin()+";\n"+sqlscript.CheckDatabase+"ROLLBACK"); err != nil {
		return sqlscript.AskForRole(ctx, conn, b.begin(), err)
	}
	facts, err := session.Query(ctx, conn, `SELECT EXISTS (TABLE pg_publication), EXISTS (SELECT FROM pg_extension WHERE extname = 'timescaledb'),
		(SELECT string_agg(oid::regclass::text, ', ' ORDER BY oid) FROM pg_class c WHERE relkind = 'r' AND `+inExtension+")")
	if err != nil {
		return err
	}
	hasPublications, hasTimescale, extensionTables := facts[0][0] == "t", facts[0][1] == "t", facts[0][2]
	r := b.report
	if hasPublications {
		r.Notes = append(r.Notes, "logical replication slots were dropped with the database, so its subscribers must be set up again")
	}
	if hasTimescale {
		return errors.New("extension timescaledb needs its own steps around pg_restore")
	}
	if members := session.Display(ctx, conn, extensionTables); members != "" {
		r.Notes = append(r.Notes, "these tables of extensions get their initial rows, and those that pg_dump writes: "+members)
	}
	invalid, err := objectplan.InvalidIndexes(ctx, conn)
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
			// Tables has what the undo writes, and SelectedTables what the transactions did.
			r.Tables = append(r.Tables, rowout.Total{Database: r.Database, Table: name, Inserted: counts[0]})
			r.SelectedTables = append(r.SelectedTables, rowout.Total{Database: r.Database, Table: name, Deleted: counts[0]})
		}
	}
	return nil
}
