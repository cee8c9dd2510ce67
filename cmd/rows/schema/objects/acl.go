package objects

import (
	"encoding/binary"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// This file decodes the privileges on an object from its stored access control list (ACL).

// Grant is a privilege of a role, or of PUBLIC if Grantee is 0. Memberships and the roles of a policy count as grants.
type Grant struct {
	Grantee   pg.Oid
	Privilege string
	Option    bool // it is the grant option for the privilege
}

// privileges names the bits of AclMode.
var privileges = strings.Split("INSERT,SELECT,UPDATE,DELETE,TRUNCATE,REFERENCES,TRIGGER,EXECUTE,USAGE,CREATE,TEMPORARY,CONNECT,SET,ALTER SYSTEM,MAINTAIN", ",")

// defaultGrants are those of PUBLIC on an object without an ACL.
var defaultGrants = map[pg.Oid][]Grant{
	functions: {{Privilege: "EXECUTE"}}, types: {{Privilege: "USAGE"}}, databases: {{Privilege: "TEMPORARY"}, {Privilege: "CONNECT"}},
	languages: {{Privilege: "USAGE"}},
}

// ownerPrivileges are those of the owner of an object without an ACL, by its kind.
var ownerPrivileges = map[string][]string{
	"table": privileges[:7], "view": privileges[:7], "materialized view": privileges[:7], "foreign table": privileges[:7],
	"sequence": {"SELECT", "UPDATE", "USAGE"}, "function": {"EXECUTE"}, "type": {"USAGE"}, "schema": {"USAGE", "CREATE"},
	"database": {"CREATE", "TEMPORARY", "CONNECT"}, "tablespace": {"CREATE"}, "server": {"USAGE"}, "foreign-data wrapper": {"USAGE"},
}

// grants decodes the stored ACL of an object. There are three cases:
//
//   - It is NULL, which stands for the built-in privileges of PUBLIC and of the owner.
//   - The object is a policy, and acl is the array of its roles.
//   - It is an aclitem[]. An item has a grantee and a grantor of 4 bytes each, and a mask. The lower half of that has the
//     privileges, and the upper half their grant options. PostgreSQL 16 widened each half from 2 bytes to 4.
//
// A privilege with its grant option yields two Grants.
func grants(o *Object, acl []byte, major pg.Major) (list []Grant) {
	const arrayHeader = 20
	if acl == nil {
		list = slices.Clone(defaultGrants[o.Class])
		for _, name := range ownerPrivileges[o.Kind] {
			list = append(list, Grant{Grantee: o.Owner, Privilege: name})
			if name == "TRIGGER" && major >= 17 {
				list = append(list, Grant{Grantee: o.Owner, Privilege: "MAINTAIN"})
			}
		}
		return list
	}
	if o.Class == policies { // an oid[]
		for role := range slices.Chunk(acl[min(arrayHeader, len(acl)):], 4) {
			list = append(list, Grant{Grantee: binary.LittleEndian.Uint32(role), Privilege: "POLICY"})
		}
		return list
	}
	half := 2
	if major >= 16 {
		half = 4
	}
	for item := range slices.Chunk(acl[min(arrayHeader, len(acl)):], 8+2*half) {
		for at := 8; at+half <= len(item); at += half {
			for bit, name := range privileges {
				if binary.LittleEndian.Uint16(item[at:])>>bit&1 != 0 {
					list = append(list, Grant{binary.LittleEndian.Uint32(item), name, at > 8})
				}
			}
		}
	}
	return list
}
