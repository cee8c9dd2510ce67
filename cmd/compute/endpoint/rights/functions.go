package rights

import (
	"crypto/sha256"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"everpage/wal/pg"
)

// function is a user-defined function.
type function struct {
	name         string
	source, tree string // prosrc and prosqlbody
}

// functions are the user-defined functions of a database.
type functions struct {
	byOid   map[pg.Oid]function
	digests sync.Map // pg.Oid to string
}

// digest identifies the bodies of a function and of all that it may call. PostgreSQL does not record what a body that is
// kept as text calls, so every function whose name occurs in it counts, in any schema. It is empty for a built-in one.
func (f *functions) digest(oid pg.Oid) string {
	if _, ok := f.byOid[oid]; !ok {
		return ""
	}
	if known, ok := f.digests.Load(oid); ok {
		return known.(string)
	}
	bodies := []string{f.byOid[oid].source + f.byOid[oid].tree} // its name does not matter
	reached, seen := []pg.Oid{oid}, map[pg.Oid]bool{oid: true}
	for i := 0; i < len(reached); i++ {
		caller := f.byOid[reached[i]]
		source, called := strings.ToLower(caller.source), calledIn(caller.tree)
		for other, callee := range f.byOid {
			if !seen[other] && (slices.Contains(called, other) || mentions(source, callee.name)) {
				seen[other], reached = true, append(reached, other)
				bodies = append(bodies, fmt.Sprintf("%q", callee))
			}
		}
	}
	slices.Sort(bodies[1:])
	sum := sha256.Sum256([]byte(strings.Join(bodies, "\x00")))
	f.digests.Store(oid, string(sum[:]))
	return string(sum[:])
}

// mentions reports whether a lowercase text has a name, other than as a part of a longer one.
func mentions(text, name string) bool {
	name = strings.ReplaceAll(strings.ToLower(name), `"`, `""`)
	inName := func(i int) bool {
		return i >= 0 && i < len(text) && (text[i] == '_' || 'a' <= text[i] && text[i] <= 'z' || '0' <= text[i] && text[i] <= '9')
	}
	for at := 0; at < len(text); at++ {
		skip := strings.Index(text[at:], name)
		if skip < 0 {
			break
		}
		if at += skip; !inName(at-1) && !inName(at+len(name)) {
			return true
		}
	}
	return false
}

var functionCall = regexp.MustCompile(` :(?:funcid|opfuncid) (\d+)`)

// calledIn returns the user-defined functions that a node tree calls.
func calledIn(tree string) (oids []pg.Oid) {
	for _, m := range functionCall.FindAllStringSubmatch(tree, -1) {
		if oid, err := strconv.ParseUint(m[1], 10, 32); err == nil && oid >= firstNormalOid {
			oids = append(oids, pg.Oid(oid))
		}
	}
	return oids
}
