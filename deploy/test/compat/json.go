package main

import (
	"fmt"
	"go/ast"
	"go/types"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"golang.org/x/tools/go/packages"
)

// jsonObject is a struct type with json tags. Commands print such types, and files and messages hold them.
type jsonObject struct {
	where  string       // package, file and line
	fields declarations // by key
}

// jsonObjects finds all struct types with json tags, anonymous ones included. Generated types are left to protos.
func jsonObjects(pkgs []*packages.Package) (objects []jsonObject) {
	for _, p := range pkgs {
		for _, file := range p.Syntax {
			if ast.IsGenerated(file) {
				continue
			}
			for n := range ast.Preorder(file) {
				if expr, ok := n.(*ast.StructType); ok {
					if s := p.TypesInfo.TypeOf(expr).(*types.Struct); tagged(s) {
						at := p.Fset.Position(n.Pos())
						where := fmt.Sprintf("%s/%s:%d", p.PkgPath, filepath.Base(at.Filename), at.Line)
						objects = append(objects, jsonObject{where, jsonFields(s)})
					}
				}
			}
		}
	}
	return objects
}

func tagged(s *types.Struct) bool {
	for i := range s.NumFields() {
		if _, ok := reflect.StructTag(s.Tag(i)).Lookup("json"); ok {
			return true
		}
	}
	return false
}

// always marks the entry that says that a key is never omitted. A key may lose omitempty, but not gain it.
const always = " is always present"

// jsonFields lists the keys that encoding/json writes for a struct, with the kinds of their values.
func jsonFields(s *types.Struct) declarations {
	own, promoted := declarations{}, declarations{}
	for i := range s.NumFields() {
		f := s.Field(i)
		key, options, _ := strings.Cut(reflect.StructTag(s.Tag(i)).Get("json"), ",")
		if embedded, ok := pointee(f.Type()).Underlying().(*types.Struct); ok && f.Embedded() && key == "" {
			maps.Copy(promoted, jsonFields(embedded))
			continue
		}
		if key == "-" || !f.Exported() {
			continue
		}
		if key == "" {
			key = f.Name()
		}
		own[key] = jsonKind(f.Type())
		if slices.Contains(strings.Split(options, ","), "string") {
			own[key] = "string"
		}
		if !strings.Contains(options, "omit") {
			own[key+always] = "true"
		}
	}
	maps.Copy(promoted, own)
	return promoted
}

func pointee(t types.Type) types.Type {
	if p, ok := t.Underlying().(*types.Pointer); ok {
		return p.Elem()
	}
	return t
}

func jsonKind(t types.Type) string {
	t = pointee(t)
	methods := types.NewMethodSet(types.NewPointer(t))
	if methods.Lookup(nil, "MarshalText") != nil {
		return "string"
	}
	if methods.Lookup(nil, "MarshalJSON") != nil {
		return "custom"
	}
	switch u := t.Underlying().(type) {
	case *types.Basic:
		if u.Info()&types.IsNumeric != 0 {
			return "number"
		}
		return u.Name()
	case *types.Slice:
		if types.Identical(u.Elem(), types.Typ[types.Byte]) {
			return "base64"
		}
		return "array of " + jsonKind(u.Elem())
	case *types.Array:
		return "array of " + jsonKind(u.Elem())
	case *types.Map:
		return "map of " + jsonKind(u.Elem())
	}
	return "object"
}

// jsonChanges requires, for each released object, a current one with all of its keys. Types are matched by their keys,
// so they may be renamed and moved.
func jsonChanges(released, current []jsonObject) (broken []string) {
	for _, old := range released {
		nearest := old.fields.changes(nil)
		for _, candidate := range current {
			if changes := old.fields.changes(candidate.fields); len(changes) < len(nearest) {
				nearest = changes
			}
		}
		if len(nearest) > 0 {
			broken = append(broken, fmt.Sprintf("JSON object of %s in the release: %s", old.where, strings.Join(nearest, "; ")))
		}
	}
	return broken
}
