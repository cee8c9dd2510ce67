package objects

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// This file puts a Difference into words.

const revokedSuffix = " (privileges revoked)"

// alterations says what changed in each altered object.
func (c *comparison) alterations() (list []string) {
	for _, o := range c.Altered {
		if o.Internal { // it follows another object, as a row type does
			continue
		}
		if old := c.Former[o.ID]; old != nil {
			list = append(list, "alter "+o.Label+" ("+strings.Join(differences(old, o), ", ")+")")
		} else {
			list = append(list, "alter "+o.Label+" (created again)")
		}
	}
	for _, label := range Labels(c.Revoked) {
		list = append(list, "alter "+label+revokedSuffix)
	}
	return list
}

// DetailedAlterations is Alterations, but says who lost which privileges. roles has the names by OID.
func (d *Difference) DetailedAlterations(roles map[pg.Oid]string) []string {
	phrases := slices.Clone(d.Alterations)
	for _, o := range d.Revoked {
		if len(o.Grants) == 0 {
			continue
		}
		summary := "alter " + o.Label + revokedSuffix
		phrases = slices.DeleteFunc(phrases, func(phrase string) bool { return phrase == summary })
		phrases = append(phrases, revocations(o, roles)...)
	}
	return phrases
}

// revocations returns a phrase for each grantee of an object in Difference.Revoked.
func revocations(o *Object, roles map[pg.Oid]string) (phrases []string) {
	lost := map[pg.Oid][]string{}
	for _, g := range o.Grants {
		privilege := g.Privilege
		if g.Option {
			privilege = "GRANT OPTION FOR " + privilege
		}
		lost[g.Grantee] = append(lost[g.Grantee], privilege)
	}
	for _, grantee := range slices.Sorted(maps.Keys(lost)) {
		role := "PUBLIC"
		if grantee != 0 {
			role = cmp.Or(roles[grantee], fmt.Sprint("the role with OID ", grantee))
		}
		switch o.Kind {
		case "policy", "role": // these have members, and no privileges
			phrases = append(phrases, fmt.Sprintf("remove %s from %s", role, o.Label))
		default:
			names := slices.Compact(slices.Sorted(slices.Values(lost[grantee])))
			phrases = append(phrases, fmt.Sprintf("revoke %s on %s from %s", strings.Join(names, ", "), o.Label, role))
		}
	}
	return phrases
}

// differences names what changed between two versions of an object. Definitions are known only as hashes, so it cannot be
// more precise about them. rowSecurity[0] says that row security is enabled.
func differences(old, next *Object) (list []string) {
	if old.Name != next.Name || old.Schema != next.Schema {
		list = append(list, "was "+old.Label)
	}
	if old.Owner != next.Owner {
		list = append(list, "owner")
	} else if slices.ContainsFunc(next.Grants, func(g Grant) bool { return g.Grantee != next.Owner && !slices.Contains(old.Grants, g) }) {
		list = append(list, "privileges granted")
	}
	switch {
	case old.rowSecurity[0] && !next.rowSecurity[0]:
		list = append(list, "row security disabled")
	case old.rowSecurity != next.rowSecurity:
		list = append(list, "row security")
	case old.behavior != next.behavior:
		list = append(list, "definition")
	}
	if len(list) == 0 {
		list = append(list, "comment or other attributes")
	}
	return list
}

// Describe returns a phrase for each object that was dropped, altered or created. Dropped tables come first.
func (d *Difference) Describe() (phrases []string) {
	dropped := Labels(d.Destroyed)
	// The labels are sorted, and begin with their kinds. The list is rotated to start at the first table.
	tables, _ := slices.BinarySearch(dropped, "table ")
	for _, label := range slices.Concat(dropped[tables:], dropped[:tables]) {
		phrases = append(phrases, "drop "+label)
	}
	phrases = append(phrases, d.Alterations...)
	for _, label := range Labels(d.Created) {
		phrases = append(phrases, "create "+label)
	}
	return phrases
}
