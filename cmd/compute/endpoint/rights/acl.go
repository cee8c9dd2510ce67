package rights

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// privileges has a bit for each letter of privilegeLetters, and its grant option 32 bits higher.
type privileges uint64

const (
	privilegeLetters = "arwdDxtXUCTcsAm" // ACL_ALL_RIGHTS_STR
	grantOptionShift = 32
)

func privilegesOf(letters string) (p privileges) {
	for _, c := range letters {
		p |= 1 << strings.IndexRune(privilegeLetters, c)
	}
	return p
}

func (p privileges) withGrantOptions() privileges { return p | p<<grantOptionShift }

// String formats privileges as in an aclitem.
func (p privileges) String() string {
	var b []byte
	for i := range len(privilegeLetters) {
		if p>>(i+grantOptionShift)&1 == 1 {
			b = append(b, privilegeLetters[i], '*')
		} else if p>>i&1 == 1 {
			b = append(b, privilegeLetters[i])
		}
	}
	return string(b)
}

// grant is an aclitem.
type grant struct {
	grantee, grantor pg.Oid
	privileges       privileges
}

// kind describes the privileges of a kind of object (acldefault).
type kind struct {
	name        string
	all, public privileges
	implied     []grant // what predefined roles have without an entry
}

func relationKind(name, letters string) *kind {
	all := privilegesOf(letters)
	return &kind{name: name, all: all, implied: []grant{
		{grantee: pgReadAllData, privileges: all & privilegesOf("r")},
		{grantee: pgWriteAllData, privileges: all & privilegesOf("awd")},
		{grantee: pgMaintain, privileges: all & privilegesOf("m")},
	}}
}

func plainKind(name, all, public string) *kind {
	return &kind{name: name, all: privilegesOf(all), public: privilegesOf(public)}
}

var (
	tableKind        = relationKind("table", "arwdDxt")
	maintainableKind = relationKind("table since 17", "arwdDxtm")
	sequenceKind     = relationKind("sequence", "rwU")
	graphKind        = relationKind("property graph", "r")
	databaseKind     = plainKind("database", "CTc", "Tc")
	functionKind     = plainKind("function", "X", "X")
	publicUsageKind  = plainKind("type or language", "U", "U")
	foreignKind      = plainKind("foreign server or wrapper", "U", "")
	largeObjectKind  = plainKind("large object", "rw", "")
	tablespaceKind   = plainKind("tablespace", "C", "")
	parameterKind    = plainKind("parameter", "sA", "")
	ownedKind        = plainKind("object without privileges", "", "")
	schemaKind       = &kind{name: "schema", all: privilegesOf("UC"), implied: []grant{
		{grantee: pgReadAllData, privileges: privilegesOf("U")},
		{grantee: pgWriteAllData, privileges: privilegesOf("U")},
	}}

	columnPrivileges = privilegesOf("arwx").withGrantOptions()
)

// access is an owner and an ACL. Objects of a state share equal ones.
type access struct {
	kind   *kind
	owner  pg.Oid
	grants []grant
	key    string // equal for equal values
}

// newAccess fills in the default privileges if grants is nil.
func newAccess(k *kind, owner pg.Oid, grants []grant) *access {
	if grants == nil {
		grants = slices.DeleteFunc([]grant{{public, owner, k.public}, {owner, owner, k.all}}, func(g grant) bool { return g.privileges == 0 })
	}
	return &access{k, owner, grants, fmt.Sprint(k.name, owner, grants)}
}

// of returns what a role that is no superuser may do with the object.
func (a *access) of(r reach) privileges { return granted(r, a.grants) | granted(r, a.kind.implied) }

func granted(r reach, grants []grant) (p privileges) {
	for _, g := range grants {
		if r.has(g.grantee) {
			p |= g.privileges
		}
	}
	return p
}

// elements splits a one-dimensional array without nulls, given without its varlena header.
func elements(array []byte, size int) ([][]byte, error) {
	const empty, header = 12, 20 // dimensions, data offset and element type; then length and lower bound
	le := binary.LittleEndian
	if len(array) == empty && le.Uint32(array) == 0 {
		return nil, nil
	}
	if len(array) < header || le.Uint32(array) != 1 || le.Uint32(array[4:]) != 0 || len(array) != header+size*int(le.Uint32(array[12:])) {
		return nil, fmt.Errorf("invalid array of %d bytes", len(array))
	}
	return slices.Collect(slices.Chunk(array[header:], size)), nil
}

// parseACL returns nil for NULL only.
func parseACL(array []byte, major pg.Major) ([]grant, error) {
	if array == nil {
		return nil, nil
	}
	le, size := binary.LittleEndian, 16
	if major < 16 { // AclMode had 32 bits
		size = 12
	}
	items, err := elements(array, size)
	grants := make([]grant, len(items))
	for i, item := range items {
		grants[i] = grant{grantee: le.Uint32(item), grantor: le.Uint32(item[4:])}
		if major < 16 {
			grants[i].privileges = privileges(le.Uint16(item[8:])) | privileges(le.Uint16(item[10:]))<<grantOptionShift
		} else {
			grants[i].privileges = privileges(le.Uint64(item[8:]))
		}
	}
	return grants, err
}

// aclSQL is an expression for an ACL. Role names are left to the server, as they may be in any encoding.
func aclSQL(grants []grant, owner pg.Oid) string {
	if len(grants) == 0 { // NULL would mean the default, and an array without dimensions is no valid ACL
		grants = []grant{{owner, owner, 0}}
	}
	items := make([]string, len(grants))
	for i, g := range grants {
		grantee := "''"
		if g.grantee != public {
			grantee = fmt.Sprintf("'%d'::regrole", g.grantee)
		}
		items[i] = fmt.Sprintf("concat(%s, '=%s/', '%d'::regrole)", grantee, g.privileges, g.grantor)
	}
	return "ARRAY[" + strings.Join(items, ", ") + "]::text[]::aclitem[]"
}
