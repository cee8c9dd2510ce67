package objectplan

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/sqlscript"
)

// This file gives an undo a piece for each lost privilege. pg_dump's grants serve only objects that are created again:
// one that still exists, or has a successor, must keep its newer grants and get just those that it lacks.
//
// r.Then has the objects before the loss, and r.Now those of today. In an object of r.Revoked, Grants has only the lost
// privileges. A membership counts as a grant on the role.

// publicRole is the OID that stands for PUBLIC in a grant.
const publicRole = 0

// grantKinds maps the kinds of object whose keyword in GRANT differs.
var grantKinds = map[string]string{
	"view": "table", "materialized view": "table", "foreign table": "table", "column": "table", "function": "routine",
	"server": "foreign server", "foreign-data wrapper": "foreign data wrapper",
}

// addGrants adds the privileges that were revoked, and those of destroyed objects for their successors, among which
// are the members of a restored extension.
//
// For a destroyed object, it leaves out what every new object has anyway: the privileges of the owner, and those of
// PUBLIC on functions, types and languages.
func (r *Recovery) addGrants(ctx context.Context) error {
	rows, err := session.Query(ctx, r.source.conn, `SELECT oid, quote_ident(rolname) FROM pg_roles UNION ALL SELECT 0, 'PUBLIC'`)
	if err != nil {
		return err
	}
	roles := map[string]string{}
	for _, row := range rows {
		roles[row[0]] = row[1]
	}
	for _, o := range r.Destroyed {
		comesBack := r.pieceOf[idOf(o.ID)] != nil || o.Internal // by its own piece, or with another object
		grantsAreRoles := o.Kind == "policy"
		if !r.existsInSource(o.ID) || o.Catalog.Shared || grantsAreRoles || !comesBack {
			continue
		}
		r.addGrantsOf(o, roles, func(g objects.Grant) bool { // other than those of a new object
			if g.Grantee == publicRole {
				return o.Kind != "function" && o.Kind != "type" && o.Kind != "language"
			}
			return g.Grantee != o.Owner
		})
	}
	for _, o := range r.Revoked {
		// Report the grants as lost, as when another transaction has altered the object in between. An unlogged table
		// lacks only its rows.
		if o.Irrecoverable != "" && o.Irrecoverable != objects.Unlogged && !o.Catalog.Shared {
			r.add(&piece{
				label: "the grants on " + o.Label, presentSQL: neverPresent, whyIrrecoverable: o.Irrecoverable, selected: r.userNamedTable(o.OID),
			})
		}
		switch {
		case !r.existsInSource(o.ID), !r.existsNow(o.ID):
		case o.Kind == "policy":
			r.addPolicyRoles(o, roles)
		default:
			r.addGrantsOf(o, roles, func(g objects.Grant) bool { return slices.Contains(o.Grants, g) })
		}
	}
	return nil
}

// addGrantsOf adds those of an object's original grants that are lost. roles has the names by OID.
//
// Each piece has a GRANT, and a condition that finds the privilege in the destination's ACL. It does not
// run if the object is created again. A membership is not restored; its piece only reports it if it is still missing.
func (r *Recovery) addGrantsOf(o *objects.Object, roles map[string]string, lost func(objects.Grant) bool) {
	name := r.namings[idOf(o.ID)]
	whole := r.pieceOf[idOf(o.ID)]
	column := ""
	if isColumn(o) {
		table := cmp.Or(r.Now[o.Whole], r.Then[o.Whole])
		column = " (" + pgx.Identifier{cmp.Or(r.Now[o.ID], r.Then[o.ID]).Name}.Sanitize() + ")"
		name.identity = pgx.Identifier{table.Schema, table.Name}.Sanitize()
		whole = r.pieceOf[idOf(o.Whole)]
	}
	for _, g := range r.Then[o.ID].Grants {
		if !lost(g) {
			continue
		}
		role := roles[fmt.Sprint(g.Grantee)]
		to := role
		if g.Option {
			to += " WITH GRANT OPTION"
		}
		p := r.add(&piece{
			kind: kindNonObject, label: fmt.Sprintf("grant of %s on %s to %s", g.Privilege, o.Label, to), phase: phasePrivileges,
			whole: whole, includedInWhole: true,
			sql:        fmt.Sprintf("GRANT %s%s ON %s %s TO %s", g.Privilege, column, cmp.Or(grantKinds[o.Kind], o.Kind), name.identity, to),
			presentSQL: fmt.Sprintf("pg_temp.everpage_exists(%s, %s)", name.address, sqlscript.Literals([]string{o.Catalog.ACL, role, g.Privilege, fmt.Sprint(g.Option)})),
			selected:   o.Class == objects.Relations && r.userNamedTable(o.OID),
		})
		if o.Kind == "role" {
			p.whyIrrecoverable = o.Irrecoverable
			p.presentSQL = fmt.Sprintf("pg_has_role(to_regrole(%s), '%d'::oid, 'MEMBER')", session.Literal(role), o.OID)
		}
	}
}

// addPolicyRoles adds the roles that surviving policies have lost, as by DROP OWNED. roles has the names by OID.
//
// ALTER POLICY replaces the whole list, so the statement appends the role to those that the policy has when it runs. It
// is not needed if the policy is gone, or applies to the role or to PUBLIC.
func (r *Recovery) addPolicyRoles(o *objects.Object, roles map[string]string) {
	for _, g := range r.Then[o.ID].Grants {
		if !slices.Contains(o.Grants, g) {
			continue
		}
		role := roles[fmt.Sprint(g.Grantee)]
		alter := "ALTER POLICY " + r.namings[idOf(o.ID)].identity + " TO "
		r.add(&piece{
			kind: kindNonObject, label: "role " + role + " in " + o.Label, phase: phaseRest, selected: r.userNamedTable(o.Whole.OID),
			presentSQL: fmt.Sprintf("NOT EXISTS (SELECT FROM pg_policy WHERE oid = '%d' AND NOT polroles && ARRAY[0, to_regrole(%s)]::oid[])", o.OID, session.Literal(role)),
			sql: sqlscript.Do(fmt.Sprintf("BEGIN EXECUTE concat(%s, array_to_string(polroles::regrole[], ', '), ', ', %s) FROM pg_policy WHERE oid = '%d'; END",
				session.Literal(alter), session.Literal(role), o.OID)),
		})
	}
}
