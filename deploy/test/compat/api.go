package main

import (
	"fmt"
	"go/types"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

const module = "everpage"

// publicPackages selects the packages whose exported names are promised: all but internal ones and those inside cmd,
// of which only cmd/node counts.
func publicPackages(pkgs []*packages.Package) (public []*types.Package) {
	for _, p := range pkgs {
		path := strings.Split(p.PkgPath, "/")
		if !slices.Contains(path, "internal") && (path[1] != "cmd" || p.PkgPath == module+"/cmd/node") {
			public = append(public, p.Types)
		}
	}
	return public
}

// expected matches the changes that apidiff reports but that are how the API is meant to grow: a new RPC adds a method
// to the generated client interface, and the constant that names the newest format rises.
var expected = regexp.MustCompile(`^everpage/(pageapi/pagepb/[\w/]+\.\w+Client\.\w+: added|cluster/fsm\.Format: value changed .*)$`)

// apiChanges lists what apidiff finds incompatible. apidiff takes a type that has moved to another package and left an
// alias for a different type, and does not look inside it. Such moves are accepted here, and their members compared.
func apiChanges(released, current []*types.Package) (broken []string) {
	moves := movesOf(released, current)
	for _, old := range released {
		i := slices.IndexFunc(current, func(p *types.Package) bool { return p.Path() == old.Path() })
		if i < 0 {
			broken = append(broken, "package "+old.Path()+": removed")
			continue
		}
		for _, c := range apidiff.Changes(old, current[i]).Changes {
			change := old.Path() + "." + c.Message
			if !c.Compatible && !expected.MatchString(change) && !moves.explain(old, c.Message) {
				broken = append(broken, change)
			}
		}
	}
	for _, m := range moves {
		before, after := moves.members(m.from, m.from), moves.members(m.to, m.from)
		broken = append(broken, before.changes(after)...)
	}
	slices.Sort(broken)
	return broken
}

// move is a type whose released name is now an alias for a type of another package.
type move struct{ from, to *types.Named }

type moves []move

func movesOf(released, current []*types.Package) (found moves) {
	for _, old := range released {
		i := slices.IndexFunc(current, func(p *types.Package) bool { return p.Path() == old.Path() })
		if i < 0 {
			continue
		}
		for _, name := range old.Scope().Names() {
			before, _ := old.Scope().Lookup(name).(*types.TypeName)
			after, _ := current[i].Scope().Lookup(name).(*types.TypeName)
			if before == nil || after == nil || !before.Exported() || before.IsAlias() {
				continue
			}
			from, _ := before.Type().(*types.Named)
			to, _ := types.Unalias(after.Type()).(*types.Named)
			if from != nil && to != nil && to.Obj().Pkg() != current[i] {
				found = append(found, move{from, to})
			}
		}
	}
	return found
}

var (
	changedType = regexp.MustCompile(`^\S+: changed from (.*) to (.*)$`)
	typeName    = regexp.MustCompile(`(?:[\w./-]+\.)?\w+`)
)

// explain reports whether a message of apidiff about pkg says no more than that types have moved.
func (ms moves) explain(pkg *types.Package, message string) bool {
	m := changedType.FindStringSubmatch(message)
	return m != nil && ms.mentioned(pkg, m[1]) && ms.releasedNames(pkg, m[1]) == ms.releasedNames(pkg, m[2])
}

// releasedNames spells the types in text, which is relative to pkg, by the full names that they had in the release.
func (ms moves) releasedNames(pkg *types.Package, text string) string {
	return typeName.ReplaceAllStringFunc(text, func(name string) string {
		if pkg.Scope().Lookup(name) != nil {
			name = pkg.Path() + "." + name
		}
		for _, m := range ms {
			if name == m.to.String() {
				return m.from.String()
			}
		}
		return name
	})
}

// mentioned reports whether text names a type that has moved.
func (ms moves) mentioned(pkg *types.Package, text string) bool {
	return slices.ContainsFunc(typeName.FindAllString(ms.releasedNames(pkg, text), -1), func(name string) bool {
		return slices.ContainsFunc(ms, func(m move) bool { return m.from.String() == name })
	})
}

// members describes what programs can use of a type, under the name that it had in the release.
func (ms moves) members(t, released *types.Named) declarations {
	spell := func(t types.Type) string { return ms.releasedNames(types.Unsafe, spelling(t)) }
	d := declarations{}
	if types.Comparable(t) {
		d[released.String()+" is comparable"] = "true"
	}
	if s, ok := t.Underlying().(*types.Struct); ok {
		for f := range s.Fields() {
			if f.Exported() {
				d[released.String()+"."+f.Name()] = spell(f.Type())
			}
		}
	} else {
		d[released.String()] = spell(t.Underlying())
	}
	for prefix, receiver := range map[string]types.Type{"": t, "*": types.NewPointer(t)} {
		for m := range types.NewMethodSet(receiver).Methods() {
			if m.Obj().Exported() {
				d[fmt.Sprintf("(%s%s).%s", prefix, released, m.Obj().Name())] = spell(m.Type())
			}
		}
	}
	return d
}

// spelling writes a type without the names of parameters, which may change.
func spelling(t types.Type) string {
	switch t := t.(type) {
	case *types.Signature:
		list := func(vars *types.Tuple) (out []string) {
			for v := range vars.Variables() {
				out = append(out, spelling(v.Type()))
			}
			return out
		}
		variadic := map[bool]string{true: "..."}[t.Variadic()]
		return fmt.Sprintf("func(%s%s) (%s)", strings.Join(list(t.Params()), ", "), variadic, strings.Join(list(t.Results()), ", "))
	case *types.Interface:
		var methods []string
		for m := range t.Methods() {
			methods = append(methods, m.Name()+" "+spelling(m.Type()))
		}
		return "interface{" + strings.Join(methods, "; ") + "}"
	}
	return t.String()
}
