package main

import (
	"go/ast"
	"go/parser"
	"go/scanner"
	"go/token"
	"io/fs"
	"path"
	"strings"
)

// function is a declared function, or a function literal outside of one. It includes the literals within it.
type function struct {
	ast.Node
	file     *token.File
	source   []byte          // of the file
	imported map[string]bool // names of the project's packages in the file
}

// eachFunction visits the functions of all Go files of a tree that are not generated.
func eachFunction(tree fs.FS, visit func(function)) error {
	return fs.WalkDir(tree, ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && name != "." && strings.HasPrefix(d.Name(), "."):
			return fs.SkipDir
		case d.IsDir() || path.Ext(name) != ".go":
			return nil
		}
		source, err := fs.ReadFile(tree, name)
		if err != nil {
			return err
		}
		files := token.NewFileSet()
		parsed, err := parser.ParseFile(files, name, source, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil || ast.IsGenerated(parsed) {
			return err
		}
		imported := ownImports(parsed)
		ast.Inspect(parsed, func(n ast.Node) bool {
			switch n.(type) {
			case *ast.FuncDecl, *ast.FuncLit:
				visit(function{Node: n, file: files.File(n.Pos()), source: source, imported: imported})
				return false
			}
			return true
		})
		return nil
	})
}

func ownImports(file *ast.File) map[string]bool {
	names := map[string]bool{}
	for _, spec := range file.Imports {
		imported := strings.Trim(spec.Path.Value, `"`)
		switch {
		case !strings.HasPrefix(imported, "everpage/"):
		case spec.Name != nil:
			names[spec.Name.Name] = true
		default:
			names[path.Base(imported)] = true
		}
	}
	return names
}

// fingerprint returns the function's tokens without what a move to another package changes: the qualifiers of the
// project's names, and the case that exports a name.
func (f function) fingerprint() string {
	text := f.source[f.file.Offset(f.Pos()):f.file.Offset(f.End())]
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile("", -1, len(text)), text, nil, 0)
	var words []string
	for {
		_, kind, literal := s.Scan()
		switch {
		case kind == token.EOF:
			return strings.Join(words, " ")
		case kind == token.PERIOD && f.imported[words[len(words)-1]]:
			words = words[:len(words)-1]
		case kind == token.IDENT:
			words = append(words, strings.ToLower(literal))
		case kind.IsLiteral():
			words = append(words, literal)
		default:
			words = append(words, kind.String())
		}
	}
}
