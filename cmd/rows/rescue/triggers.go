package rescue

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// This file keeps the target's triggers and rules from firing for rescued rows, which have passed them once already.

// withDisabled runs fn while the triggers or rules that a query lists are disabled. No other transaction sees them
// disabled: ALTER TABLE keeps writers out until this one has enabled them again and committed. Setting
// session_replication_role instead would need a superuser, skip foreign keys, and still fire ALWAYS triggers.
func (a *appender) withDisabled(ctx context.Context, query string, fn func() error) error {
	found, err := session.Query(ctx, a.conn, query, a.today.oid)
	if err != nil {
		return err
	}
	var enable, disabled []string
	for _, f := range found {
		table, object, mode := f[0], f[1], map[string]string{"A": "ALWAYS", "R": "REPLICA"}[f[2]]
		err := session.Exec(ctx, a.conn, fmt.Sprintf("ALTER TABLE ONLY %s DISABLE %s", table, object))
		if sqlscript.State(err) == insufficientPrivilege {
			return fmt.Errorf("%s of %s could change the rescued rows, and this role cannot disable it: connect as the table's owner or a superuser: %w", object, table, err)
		}
		if err != nil {
			return err
		}
		enable = append(enable, fmt.Sprintf("ALTER TABLE ONLY %s ENABLE %s %s", table, mode, object))
		disabled = append(disabled, object)
	}
	if err := fn(); err != nil || len(found) == 0 {
		return err
	}
	slices.Sort(disabled)
	a.note("not fired for the rescued rows: " + strings.Join(slices.Compact(disabled), ", "))
	return session.Exec(ctx, a.conn, strings.Join(enable, ";"))
}

// firingModes is an SQL list of the modes in which triggers and rules fire in this session: A (always), and either R
// (replica) or O (origin, the default).
const firingModes = `('A', CASE current_setting('session_replication_role') WHEN 'replica' THEN 'R' ELSE 'O' END::"char")`

// triggersQuery lists the INSERT triggers of table $1 and its partitions, except those that implement constraints. Each
// row has the table, the object as ALTER TABLE names it, and its mode. PostgreSQL 14 marks a partition's copy of a user's
// trigger as internal.
const triggersQuery = `
	SELECT tgrelid::regclass, 'TRIGGER ' || quote_ident(tgname), tgenabled
	FROM pg_trigger
	WHERE (tgrelid = $1::oid OR tgrelid IN (SELECT relid FROM pg_partition_tree($1::oid::regclass)))
	  AND tgtype & 4 <> 0 AND tgenabled IN ` + firingModes + `
	  AND NOT EXISTS (SELECT FROM pg_constraint WHERE oid = tgconstraint AND contype <> 't')
	  AND (NOT tgisinternal OR tgparentid <> 0)`

// rulesQuery lists the INSERT rules in the same way. COPY ignores them.
const rulesQuery = `
	SELECT ev_class::regclass, 'RULE ' || quote_ident(rulename), ev_enabled
	FROM pg_rewrite
	WHERE ev_class = $1::oid AND ev_type = '3' AND ev_enabled IN ` + firingModes
