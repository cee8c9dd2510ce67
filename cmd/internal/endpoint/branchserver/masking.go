package branchserver

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// refreshViews computes the materialized views again. It empties all of them first, so one that reads another, even through
// a function, fails until that one is done.
func refreshViews(ctx context.Context, conn *pgconn.PgConn) error {
	if err := session.Exec(ctx, conn, "RESET SESSION AUTHORIZATION; RESET ALL; SET datestyle = ISO"); err != nil { // whatever the script has set
		return err
	}
	views, err := session.Query(ctx, conn, "SELECT pg_catalog.format('%I.%I', schemaname, matviewname) FROM pg_catalog.pg_matviews WHERE ispopulated")
	for i := 0; i < len(views) && err == nil; i++ {
		err = session.Exec(ctx, conn, "REFRESH MATERIALIZED VIEW "+views[i][0]+" WITH NO DATA")
	}
	for len(views) > 0 && err == nil {
		var later [][]string
		var blocked error
		for _, view := range views {
			const unpopulated = "55000" // object_not_in_prerequisite_state
			failed := session.Exec(ctx, conn, "REFRESH MATERIALIZED VIEW "+view[0])
			if e, ok := errors.AsType[*pgconn.PgError](failed); ok && e.Code == unpopulated {
				later, blocked = append(later, view), failed
			} else if failed != nil {
				return fmt.Errorf("could not refresh materialized view %s: %w", view[0], failed)
			}
		}
		if len(later) == len(views) {
			return fmt.Errorf("could not refresh materialized view %s: %w", later[len(later)-1][0], blocked)
		}
		views = later
	}
	return err
}

// scrub replaces the statistics, which quote old values, and removes the dead index entries, which EXPLAIN ANALYZE counts.
func scrub(ctx context.Context, conn *pgconn.PgConn, major pg.Major) error {
	extended := "DELETE FROM pg_statistic_ext_data"
	if major < 15 { // it needs a row for each statistics object
		extended = "UPDATE pg_statistic_ext_data SET stxdndistinct = NULL, stxddependencies = NULL, stxdmcv = NULL, stxdexpr = NULL"
	}
	if err := session.Exec(ctx, conn, "DELETE FROM pg_statistic; UPDATE pg_user_mapping SET umoptions = NULL; "+extended); err != nil {
		return err
	}
	return session.Exec(ctx, conn, "VACUUM (ANALYZE, INDEX_CLEANUP ON)")
}

// owned are the catalogs whose objects a restricted login gets, unless an extension has made them.
var owned = []struct{ catalog, set, where string }{
	{"pg_namespace", "nspacl = NULL, nspowner", "(oid >= 16384 AND nspname !~ '^pg_' OR nspname = 'public')"},
	{"pg_class", "relacl = NULL, relowner", "oid >= 16384"},
	{"pg_type", "typacl = NULL, typowner", "oid >= 16384"},
	{"pg_proc", "proacl = NULL, proowner", "oid >= 16384 AND (prokind = 'a' OR prolang IN (SELECT oid FROM pg_language WHERE lanpltrusted))"},
	{"pg_statistic_ext", "stxowner", "true"},
	{"pg_collation", "collowner", "oid >= 16384"},
	{"pg_ts_config", "cfgowner", "oid >= 16384"},
	{"pg_ts_dict", "dictowner", "oid >= 16384"},
}

// handOver makes a restricted login the owner of the database's objects, so that it can run migrations. Its code must then
// never run with another role's privileges, as it would below an event trigger or a SECURITY DEFINER function. Nor
// must it profit from what the source has granted to PUBLIC on system objects and functions in untrusted languages. The
// catalogs are updated directly, because DDL could run the code of the parent's developer as a superuser.
func handOver(ctx context.Context, conn *pgconn.PgConn, b *pb.Branch) error {
	var sql strings.Builder
	for _, o := range owned {
		fmt.Fprintf(&sql, "UPDATE %[1]s o SET %[2]s = %[3]s WHERE %[4]s AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = '%[1]s'::regclass AND objid = o.oid AND deptype = 'e');\n",
			o.catalog, o.set, loginOid(b), o.where)
	}
	fmt.Fprintf(&sql, `UPDATE pg_proc SET prosecdef = false WHERE prosecdef AND oid >= 16384 AND proowner <> %s;
		UPDATE pg_proc o SET proacl = '{}' WHERE prolang IN (SELECT oid FROM pg_language WHERE lanispl AND NOT lanpltrusted)
			AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_proc'::regclass AND objid = o.oid AND deptype = 'e');
		UPDATE pg_proc o SET proacl = initprivs FROM pg_init_privs WHERE classoid = 'pg_proc'::regclass AND objoid = o.oid AND proacl::text IS DISTINCT FROM initprivs::text;
		UPDATE pg_class o SET relacl = initprivs FROM pg_init_privs
			WHERE classoid = 'pg_class'::regclass AND objoid = o.oid AND objsubid = 0 AND o.oid < 16384 AND relacl::text IS DISTINCT FROM initprivs::text;
		UPDATE pg_event_trigger SET evtenabled = 'D';
		UPDATE pg_user_mapping SET umoptions = NULL;
		UPDATE pg_largeobject_metadata SET lomacl = NULL WHERE lomacl IS NOT NULL;
		GRANT CONNECT, CREATE, TEMPORARY ON DATABASE %s TO %s;
		ALTER ROLE %[3]s SET lo_compat_privileges = off`, loginOid(b), pgx.Identifier{b.Database}.Sanitize(), pgx.Identifier{b.Login}.Sanitize())
	return session.Exec(ctx, conn, sql.String())
}
