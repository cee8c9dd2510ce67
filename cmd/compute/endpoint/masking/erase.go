package masking

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// dropOrphanedFiles removes the files that belong to no relation. A transaction that was creating or rewriting a table
// at the fork, or at a crash of the source, has left them. Only a DROP logs the removal of a file, so each is first
// assigned to a new table.
func (r *run) dropOrphanedFiles(ctx context.Context) error {
	rows, err := session.Query(ctx, r.conn, `WITH directories (tablespace, path) AS (
			SELECT oid, 'base' FROM pg_tablespace WHERE spcname = 'pg_default'
			UNION ALL SELECT oid, format('pg_tblspc/%s/PG_%s_%s', oid, $1::int, catalog_version_no) FROM pg_tablespace, pg_control_system())
		SELECT CASE tablespace WHEN dattablespace THEN 0 ELSE tablespace END, file
		FROM directories, pg_database d, pg_ls_dir(path || '/' || d.oid, true, false) file
		WHERE datname = current_database() AND CASE WHEN file !~ '^\d+$' THEN false
			WHEN pg_filenode_relation(tablespace, file::oid) IS NULL THEN (pg_stat_file(concat_ws('/', path, d.oid, file), true)).size > 0 END`,
		fmt.Sprint(int(r.Major)))
	for i := 0; i < len(rows) && err == nil; i++ {
		err = session.Exec(ctx, r.conn, fmt.Sprintf(`BEGIN; CREATE TABLE everpage_orphan (); COMMIT;
			UPDATE pg_class SET reltablespace = %s, relfilenode = %s WHERE oid = 'everpage_orphan'::regclass;
			DROP TABLE everpage_orphan`, rows[i][0], rows[i][1]))
	}
	return err
}

// dropCustomSettings removes the settings with a qualified name from all roles and databases. Such settings often hold keys,
// and any user can read them. It precedes the script, which may set values for development.
func (r *run) dropCustomSettings(ctx context.Context) error {
	if r.InheritsMask {
		return nil
	}
	return session.Exec(ctx, r.conn, `UPDATE pg_db_role_setting
			SET setconfig = ARRAY(SELECT s FROM unnest(setconfig) s WHERE strpos(split_part(s, '=', 1), '.') = 0);
		DELETE FROM pg_db_role_setting WHERE setconfig = '{}'`)
}

func (r *run) rewriteTables(ctx context.Context) error {
	tables, err := r.relations(ctx, "relkind = 'r' AND relnamespace <> 'pg_catalog'::regnamespace")
	if err != nil {
		return err
	}
	return r.rewrite(ctx, slices.DeleteFunc(tables, func(t relation) bool { return !r.written[t.oid] }))
}

// valueCatalogs hold column values or credentials, so they are rewritten even if the script has not changed them.
var valueCatalogs = []string{
	"pg_catalog.pg_attribute", "pg_catalog.pg_attrdef", "pg_catalog.pg_statistic", "pg_catalog.pg_statistic_ext_data",
	"pg_catalog.pg_authid", "pg_catalog.pg_subscription", "pg_catalog.pg_user_mapping", "pg_catalog.pg_db_role_setting",
}

// eraseCatalogs removes credentials and statistics, except the statistics of unchanged catalogs that hold no values. It
// follows rewriteTables, which clears attmissingval.
func (r *run) eraseCatalogs(ctx context.Context) error {
	err := session.Exec(ctx, r.conn, `UPDATE pg_authid SET rolpassword = NULL WHERE rolpassword IS NOT NULL;
		UPDATE pg_subscription SET subconninfo = '', subenabled = false;
		UPDATE pg_user_mapping SET umoptions = NULL`)
	if err != nil {
		return err
	}
	if _, err := r.advanceHorizon(ctx); err != nil { // autovacuum may be about to store statistics of old rows
		return err
	}
	extended := "DELETE FROM pg_statistic_ext_data"
	if r.Major < 15 { // it needs a row for each statistics object
		extended = "UPDATE pg_statistic_ext_data SET stxdndistinct = NULL, stxddependencies = NULL, stxdmcv = NULL, stxdexpr = NULL"
	}
	catalogs, err := r.relations(ctx, "relkind = 'r' AND relnamespace = 'pg_catalog'::regnamespace")
	if err != nil {
		return err
	}
	catalogs = slices.DeleteFunc(catalogs, func(c relation) bool { return !r.written[c.oid] && !slices.Contains(valueCatalogs, c.name) })
	stale := "starelid >= 16384 OR starelid = 'pg_largeobject'::regclass"
	for _, c := range catalogs {
		r.written[c.oid] = true
		stale += " OR starelid = " + c.oid
	}
	if err := session.Exec(ctx, r.conn, "DELETE FROM pg_statistic WHERE "+stale+"; "+extended); err != nil {
		return err
	}
	return r.rewrite(ctx, catalogs)
}

// advanceHorizon assigns a transaction ID, and terminates the processes that have an older transaction or snapshot.
func (r *run) advanceHorizon(ctx context.Context) (xid string, err error) {
	xid, err = r.value(ctx, "SELECT pg_current_xact_id()::xid")
	for found := ""; found != "0" && err == nil; {
		found, err = r.value(ctx, `SELECT count(pg_terminate_backend(pid, 1000)) FROM pg_stat_activity
			WHERE pid <> pg_backend_pid() AND datid IS NOT NULL AND greatest(age(backend_xid), age(backend_xmin)) > age($1::xid)`, xid)
	}
	return xid, err
}

// rewrite copies the live rows of tables to new files, with new TOAST tables and indexes. VACUUM FULL also succeeds if it
// has skipped a table or copied dead rows. The filenode reveals the former, and relfrozenxid, its horizon, the latter.
func (r *run) rewrite(ctx context.Context, tables []relation) error {
	horizon, err := r.advanceHorizon(ctx)
	if err != nil {
		return err
	}
	for _, t := range tables {
		if err := r.owner.exec(ctx, "VACUUM (FULL, FREEZE) %s", t); err != nil {
			return err
		}
		problem, err := r.value(ctx, `SELECT CASE WHEN pg_relation_filenode(oid) = $2 THEN 'VACUUM FULL has skipped it'
			WHEN relfrozenxid <> 0 AND age(relfrozenxid) > age($3::xid) THEN 'a replication slot or a prepared transaction retains them' END
			FROM pg_class WHERE oid = $1`, t.oid, t.filenode, horizon)
		if err != nil {
			return err
		}
		if problem != "" {
			return fmt.Errorf("%w: could not remove the dead rows of table %s, because %s", ErrRefused, pg.Text(t.name), problem)
		}
	}
	return nil
}

// analyze computes the removed statistics that need no foreign table. A partitioned table's ANALYZE includes its
// partitions. It skips pg_largeobject, whose samples would outlast RemoveLargeObjects.
func (r *run) analyze(ctx context.Context) error {
	const aboveForeign = `(WITH RECURSIVE up (oid) AS (SELECT ftrelid FROM pg_foreign_table UNION SELECT inhparent FROM pg_inherits JOIN up ON inhrelid = oid) TABLE up)`
	tables, err := r.relations(ctx, `relkind IN ('r', 'm', 'p') AND oid NOT IN `+aboveForeign+`
		AND (oid >= 16384 OR oid IN (`+strings.Join(slices.Collect(maps.Keys(r.written)), ",")+`)) AND oid <> 'pg_largeobject'::regclass
		AND (NOT relispartition OR oid IN (SELECT inhrelid FROM pg_inherits WHERE inhparent IN `+aboveForeign+`))`)
	for i := 0; i < len(tables) && err == nil; i++ {
		err = r.owner.exec(ctx, "ANALYZE %s", tables[i])
	}
	return err
}
