package branchroles

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
)

// handedOver lists the objects that Restrict gives to the login, unless they belong to an extension.
var handedOver = []struct{ catalog, set, where string }{
	{"pg_namespace", "nspacl = NULL, nspowner", "NOT " + systemSchema},
	{"pg_class", "relacl = NULL, relowner", "oid >= 16384"},
	{"pg_type", "typacl = NULL, typowner", "oid >= 16384"},
	{"pg_proc", "proacl = NULL, proowner", "oid >= 16384 AND NOT " + untrusted},
	{"pg_statistic_ext", "stxowner", "true"},
	{"pg_collation", "collowner", "oid >= 16384"},
	{"pg_ts_config", "cfgowner", "oid >= 16384"},
	{"pg_ts_dict", "dictowner", "oid >= 16384"},
}

// Restrict creates a developer's login on a branch whose pages still hold unmasked values. The login owns the objects of
// config's database, and its code never runs with the privileges of another role. It lacks CREATEDB, by which the SQL
// endpoint knows to admit no other role and no other database.
func Restrict(ctx context.Context, config *pgconn.Config, b Branch) error {
	conn, err := connect(ctx, config, config.Database)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	if err := createLogin(ctx, conn, b.Login, ""); err != nil {
		return err
	}
	var sql strings.Builder
	sql.WriteString(distrustLanguages)
	for _, o := range handedOver {
		fmt.Fprintf(&sql, "UPDATE %s o SET %s = %s WHERE %s AND NOT %s;\n", o.catalog, o.set, roleOid(b.Login), o.where, inExtension(o.catalog))
	}
	// A trigger on an extension's table would run as the table's owner when a foreign key cascades.
	fmt.Fprintf(&sql, `UPDATE pg_class SET relacl = %[4]s WHERE oid >= 16384 AND relacl IS NOT NULL;
		UPDATE pg_attribute SET attacl = NULL WHERE attacl IS NOT NULL AND attrelid IN (SELECT oid FROM pg_class WHERE relowner = %[1]s);
		UPDATE pg_proc SET prosecdef = false WHERE prosecdef AND proowner <> %[1]s;
		UPDATE pg_largeobject_metadata SET lomacl = NULL WHERE lomacl IS NOT NULL;
		%[5]s
		GRANT CONNECT, CREATE, TEMPORARY ON DATABASE %[2]s TO %[3]s;
		ALTER ROLE %[3]s SET lo_compat_privileges = off`,
		roleOid(b.Login), identifier(config.Database), identifier(b.Login), filterACL("relacl", "a.grantee <> 0 OR a.privilege_type <> 'TRIGGER'"),
		secureDatabase(b.Major, "10::oid")+secureParameters(b.Major)+recordLocal(b.Major)+recordShared(b.Major))
	return session.Exec(ctx, conn, sql.String())
}
