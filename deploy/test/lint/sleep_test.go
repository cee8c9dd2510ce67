package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"slices"
	"strings"
	"testing"
)

// A test waits for a condition, not for time to pass. It may sleep only on the fake clock of synctest.Test.
func TestTestsDoNotSleep(t *testing.T) {
	fset, packages := token.NewFileSet(), map[string][]*ast.File{}
	eachFile(t, func(path, pkg string, _ []string, test bool) {
		if !test {
			return
		}
		f, err := parser.ParseFile(fset, path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		packages[pkg] = append(packages[pkg], f)
	})
	for _, files := range packages {
		for _, pos := range realSleeps(files) {
			t.Errorf("%s: time.Sleep outside of synctest.Test: wait for the condition", fset.Position(pos))
		}
	}
}

// realSleeps finds the uses of time.Sleep in a package that may run outside of synctest.Test. Code runs inside if it
// is an argument of synctest.Test, or belongs to a helper whose name is used only in such code.
func realSleeps(files []*ast.File) (found []token.Pos) {
	var sleeps []ast.Node
	uses := map[string][]string{} // by name: the functions that use it outside of synctest.Test
	within := map[ast.Node]string{}
	for _, f := range files {
		for _, decl := range f.Decls {
			name, body := "", ast.Node(decl)
			if fn, ok := decl.(*ast.FuncDecl); ok && fn.Body != nil {
				name, body = fn.Name.Name, fn.Body
			}
			ast.Inspect(body, func(n ast.Node) bool {
				switch n := n.(type) {
				case *ast.CallExpr:
					return !isName(n.Fun, "synctest", "Test")
				case *ast.SelectorExpr:
					if isName(n, "time", "Sleep") {
						sleeps, within[n] = append(sleeps, n), name
					}
				case *ast.Ident:
					uses[n.Name] = append(uses[n.Name], name)
				}
				return true
			})
		}
	}
	var runsOutside func(name string, seen map[string]bool) bool
	runsOutside = func(name string, seen map[string]bool) bool {
		if seen[name] {
			return false
		}
		seen[name] = true
		isRoot := func(prefix string) bool { return strings.HasPrefix(name, prefix) }
		return name == "" || slices.ContainsFunc([]string{"Test", "Benchmark", "Fuzz", "Example", "init"}, isRoot) ||
			slices.ContainsFunc(uses[name], func(user string) bool { return runsOutside(user, seen) })
	}
	for _, n := range sleeps {
		if runsOutside(within[n], map[string]bool{}) {
			found = append(found, n.Pos())
		}
	}
	return found
}

func isName(e ast.Expr, pkg, name string) bool {
	selector, ok := e.(*ast.SelectorExpr)
	if !ok {
		return false
	}
	id, ok := selector.X.(*ast.Ident)
	return ok && id.Name == pkg && selector.Sel.Name == name
}

func TestRealSleepsAreFound(t *testing.T) {
	const helper = "; func nap() { time.Sleep(1) }"
	for source, want := range map[string]int{
		"func TestA() { time.Sleep(1) } // synctest":                               1,
		"func TestA() { synctest.Test(t, func() { time.Sleep(1) }) }":              0,
		"func TestA() { synctest.Test(t, func() {}); time.Sleep(1) }":              1,
		"func TestA() { synctest.Test(t, nap) }" + helper:                          0,
		"func TestA() { synctest.Test(t, nap); b() }; func b() { nap() }" + helper: 1,
		"var sleep = time.Sleep":                                                   1,
	} {
		f, err := parser.ParseFile(token.NewFileSet(), "", "package p; "+source, 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(realSleeps([]*ast.File{f})); got != want {
			t.Errorf("%s: found %d, want %d", source, got, want)
		}
	}
}
