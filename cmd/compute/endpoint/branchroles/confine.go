package branchroles

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// Superuser is the only superuser after Confine.
const Superuser = "everpage_superuser"

// harmlessRoles are the predefined roles that keep their members. pg_write_all_data could update pg_authid through a
// system view, and pg_read_all_data could read dropped columns in TOAST tables.
const harmlessRoles = "'pg_read_all_stats', 'pg_signal_backend', 'pg_checkpoint', 'pg_maintain', 'pg_use_reserved_connections'"

// Confine creates a developer's login that can act as every role but Superuser, and removes whatever leads from those
// roles to a superuser, to the server's files, or to data outside config's database. The bootstrap superuser is renamed
// to Superuser, and an unprivileged stand-in takes over its name and objects. After an error, discard the branch's changes.
func Confine(ctx context.Context, config *pgconn.Config, b Branch) error {
	conn, err := connect(ctx, config, config.Database)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	attributes := "CREATEDB"
	if b.Major >= 16 { // before that, CREATEROLE can grant pg_execute_server_program
		attributes += " CREATEROLE"
	}
	if err := createLogin(ctx, conn, b.Login, attributes); err != nil {
		return err
	}
	// An admin's branch has its login as a second superuser.
	others, err := session.Query(ctx, conn, "SELECT FROM pg_authid WHERE rolsuper AND (oid <> 10 OR rolname <> $1)", Superuser)
	if err != nil {
		return err
	}
	if b.HasParentBranch && len(others) == 0 { // the parent is confined, so all that it has is the developer's
		return session.Exec(ctx, conn, actAsApplication(b))
	}

	standIn := "everpage_" + strings.ToLower(rand.Text())
	if err := session.Exec(ctx, conn, "CREATE ROLE "+identifier(standIn)+" LOGIN BYPASSRLS "+attributes); err != nil {
		return err
	}
	heir := roleOid(standIn)
	prepare := secureDatabase(b.Major, heir) + allowRestorePoints + recordLocal(b.Major)
	var g errgroup.Group
	g.Go(func() error { return replaceDatabases(ctx, config, b.Major, prepare) })
	g.Go(func() error {
		if b.KeepLargeObjects {
			return session.Exec(ctx, conn, prepare)
		}
		return session.Exec(ctx, conn, dropLargeObjects+prepare)
	})
	if err := g.Wait(); err != nil {
		return err
	}
	return session.Exec(ctx, conn, reassign(sharedCatalogs(b.Major), heir)+secureParameters(b.Major)+rearrangeMembers(b, heir)+
		recordShared(b.Major)+renameBootstrap(standIn)+actAsApplication(b)+demote(b.Major))
}

// allowRestorePoints makes the grant an initial privilege, so that pg_dump omits it.
const allowRestorePoints = `GRANT EXECUTE ON FUNCTION pg_create_restore_point(text) TO PUBLIC;
	UPDATE pg_init_privs SET initprivs = (SELECT proacl FROM pg_proc WHERE oid = objoid)
		WHERE classoid = 'pg_proc'::regclass AND objoid = 'pg_create_restore_point(text)'::regprocedure;`

const dropLargeObjects = `SET LOCAL allow_system_table_mods = on;
	TRUNCATE pg_largeobject, pg_largeobject_metadata;
	DELETE FROM pg_description WHERE classoid = 'pg_largeobject'::regclass;
	DELETE FROM pg_seclabel WHERE classoid = 'pg_largeobject'::regclass;`

// rearrangeMembers returns SQL that removes the memberships in superusers and in privileged predefined roles. So that the
// superusers' views and functions keep working, they become members of heir, and heir of all other roles.
func rearrangeMembers(b Branch, heir string) string {
	return fmt.Sprintf(`DELETE FROM pg_auth_members USING pg_authid r WHERE r.oid = roleid AND (
			rolsuper OR roleid < 16384 AND rolname NOT IN (%s) AND member <> 'pg_monitor'::regrole OR roleid >= 16384 AND member < 16384);
		UPDATE pg_db_role_setting SET setrole = %s WHERE setrole = 10;`, harmlessRoles, heir) +
		grantRoles(b.Major, "m.oid = "+heir+" AND NOT r.rolsuper AND r.oid <> "+roleOid(b.Login)+" OR m.rolsuper AND r.oid = "+heir)
}

// grantRoles returns SQL that makes each user-defined role m an administrator of each other one r, if they satisfy where.
func grantRoles(major pg.Major, where string) string {
	columns, values := "", ""
	if major >= 16 {
		columns, values = ", oid, inherit_option, set_option", ", pg_nextoid('pg_auth_members', 'oid', 'pg_auth_members_oid_index'), true, true"
	}
	return fmt.Sprintf(`INSERT INTO pg_auth_members (roleid, member, grantor, admin_option%s) SELECT r.oid, m.oid, 10, true%s
		FROM pg_authid r, pg_authid m WHERE r.oid >= 16384 AND m.oid >= 16384 AND r.oid <> m.oid AND (%s);`, columns, values, where)
}

// renameBootstrap returns SQL that passes the bootstrap superuser's name to the stand-in, unless it did so in an ancestor.
func renameBootstrap(standIn string) string {
	return fmt.Sprintf(`WITH renamed AS (
			UPDATE pg_authid r SET rolname = %[1]s, rolcanlogin = true, rolsuper = true FROM pg_authid was WHERE r.oid = 10 AND was.oid = 10 RETURNING was.rolname)
		UPDATE pg_authid r SET rolname = renamed.rolname FROM renamed WHERE r.rolname = %[2]s AND renamed.rolname <> %[1]s;`,
		session.Literal(Superuser), session.Literal(standIn))
}

// demote returns SQL that removes the privileged attributes of roles. It must be the session's last statement, since it
// may apply to the session's own role.
func demote(major pg.Major) string {
	return fmt.Sprintf(`UPDATE pg_authid SET rolsuper = false, rolreplication = false, rolcreaterole = %t AND (rolcreaterole OR rolsuper),
		rolbypassrls = rolbypassrls OR rolsuper, rolinherit = rolinherit OR rolsuper,
		rolcreatedb = rolcreatedb OR rolsuper OR rolcanlogin OR oid = %s WHERE oid >= 16384`, major >= 16, databaseOwner)
}

const databaseOwner = "(SELECT datdba FROM pg_database WHERE datname = current_database())"

// actAsApplication returns SQL that gives the login all roles, and the settings of the database's owner. If that owner
// can alter and dump everything, the login's sessions start in its role, so that migrations create what they would on the
// source.
func actAsApplication(b Branch) string {
	login := roleOid(b.Login)
	return grantRoles(b.Major, "m.oid = "+login) + fmt.Sprintf(`
		WITH RECURSIVE inherited(role) AS (
			SELECT %[2]s UNION SELECT roleid FROM inherited, pg_auth_members WHERE member = role AND pg_has_role(member, roleid, 'USAGE')
		), owners AS (
			SELECT relowner FROM pg_class o WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'S', 'f') AND NOT (%[3]s AND has_table_privilege(%[2]s, oid, 'SELECT'))
			UNION SELECT proowner FROM pg_proc o WHERE oid >= 16384 AND NOT %[4]s
			UNION SELECT typowner FROM pg_type o WHERE oid >= 16384 AND typtype IN ('d', 'e', 'r') AND NOT %[5]s
			UNION SELECT nspowner FROM pg_namespace WHERE NOT has_schema_privilege(%[2]s, oid, 'CREATE')
			UNION SELECT lomowner FROM pg_largeobject_metadata
		), settings(database, setting) AS (
			SELECT setdatabase, s FROM pg_db_role_setting, unnest(setconfig) s WHERE setrole = %[2]s AND s NOT LIKE 'role=%%'
			UNION ALL SELECT 0, 'role=' || pg_get_userbyid(%[2]s) WHERE NOT EXISTS (SELECT FROM owners WHERE relowner >= 16384 AND relowner NOT IN (TABLE inherited))
		)
		INSERT INTO pg_db_role_setting SELECT database, %[1]s, array_agg(setting) FROM settings GROUP BY database;`,
		login, databaseOwner, inExtension("pg_class"), inExtension("pg_proc"), inExtension("pg_type"))
}
