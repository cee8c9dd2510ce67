package stream

import (
	"context"
	"fmt"

	"everpage/wal/pg"
)

type grant struct{ privilege, condition string }

// configurationGrants are the privileges that ReadFiles uses, each with a condition under which the role has it or can
// do without it.
var configurationGrants = []grant{
	{"pg_read_all_settings", "pg_has_role('pg_read_all_settings', 'usage')"},
	{"pg_read_server_files", `pg_has_role('pg_read_server_files', 'usage') OR (
		SELECT bool_and(starts_with(f.setting, d.setting || '/')) FROM pg_settings f, pg_settings d
		WHERE f.name IN ('hba_file', 'ident_file') AND d.name = 'data_directory')`},
	{"SELECT ON pg_file_settings", "has_table_privilege('pg_file_settings', 'select')"},
	functionGrant("pg_show_all_file_settings()"),
	functionGrant("pg_stat_file(text, boolean)"),
	functionGrant("pg_ls_dir(text)"),
	functionGrant("pg_read_binary_file(text, bigint, bigint, boolean)"),
}

// ConfigurationPrivileges lists what a role must be granted to read a server's configuration. It needs
// pg_read_server_files only if pg_hba.conf or pg_ident.conf is outside the data directory.
func ConfigurationPrivileges() (privileges []string) {
	for _, g := range configurationGrants {
		privileges = append(privileges, g.privilege)
	}
	return privileges
}

func functionGrant(function string) (g grant) {
	g.privilege = "EXECUTE ON FUNCTION " + function
	g.condition = mayExecute(function)
	return g
}

// grants checks that the role can read the server's configuration. sql is nil if there is no SQL connection.
func (p *Plan) grants(ctx context.Context, sql *Conn) error {
	n := Need{What: NeedGrants, State: Met}
	if sql == nil {
		n.State, n.Why = Unknown, "no SQL connection"
		p.add(n)
		return nil
	}
	for _, g := range configurationGrants {
		row, err := sql.row(ctx, "SET role = none; SELECT "+g.condition, 1) // as in ReadFiles
		if err != nil {
			return fmt.Errorf("%s: privileges: %w", sql.where, serverError(err))
		}
		if string(row[0]) != "t" {
			n.Fix = append(n.Fix, "GRANT "+g.privilege+" TO "+quoteIdent(p.Role)+";")
		}
	}
	if len(n.Fix) > 0 {
		n.State, n.Have = Advised, fmt.Sprintf("%d missing", len(n.Fix))
		n.Why = "restores and clones may lack settings, and the SQL endpoint admits the primary's roles only with --hba. " +
			"Grant them in database " + quoteIdent(pg.Text(sql.database)) + "; attach with --dry-run for a script"
	}
	p.add(n)
	return nil
}
