//go:build long

// Package platforms holds the check that the command compiles for the other platforms that build.sh packages.
package platforms

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// listedPackage is a package as "go list" describes it.
type listedPackage struct {
	ImportPath string
	Dir        string
	GoFiles    []string
	ImportMap  map[string]string // of the standard library's vendored packages

	checked map[string]*types.Package
}

// Import implements types.Importer. "go list -deps" puts a package after those that it imports.
func (p *listedPackage) Import(path string) (*types.Package, error) {
	if vendored, ok := p.ImportMap[path]; ok {
		path = vendored
	}
	return p.checked[path], nil
}

// Cross-compiling all dependencies takes minutes. Checking our code against their declarations takes seconds, and finds
// the usual mistake: a system call, constant or field that the platform lacks.
func TestCommandTypeChecksOnOtherPlatforms(t *testing.T) {
	for _, platform := range []string{"linux/arm64", "darwin/arm64"} {
		t.Run(platform, func(t *testing.T) {
			t.Parallel()
			goos, goarch, _ := strings.Cut(platform, "/")
			list := exec.CommandContext(t.Context(), "go", "list", "-deps", "-pgo=off",
				"-json=ImportPath,Dir,GoFiles,ImportMap", "everpage/cmd/everpage")
			list.Env = append(os.Environ(), "GOOS="+goos, "GOARCH="+goarch, "CGO_ENABLED=0")
			list.Stderr = t.Output()
			out, err := list.Output()
			if err != nil {
				t.Fatal(err)
			}
			checked := map[string]*types.Package{"unsafe": types.Unsafe}
			positions := token.NewFileSet()
			for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
				p := &listedPackage{checked: checked}
				if err := decoder.Decode(p); err != nil {
					t.Fatal(err)
				}
				if checked[p.ImportPath] != nil {
					continue
				}
				var files []*ast.File
				for _, name := range p.GoFiles {
					f, err := parser.ParseFile(positions, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
					if err != nil {
						t.Fatal(err)
					}
					files = append(files, f)
				}
				config := types.Config{
					Importer:         p,
					IgnoreFuncBodies: !strings.HasPrefix(p.ImportPath, "everpage/"),
					Sizes:            types.SizesFor("gc", goarch),
					Error:            func(err error) { t.Error(err) },
				}
				checked[p.ImportPath], _ = config.Check(p.ImportPath, positions, files, nil) // Error has reported them
			}
			if checked["everpage/cmd/everpage"] == nil {
				t.Error("the command was not checked")
			}
		})
	}
}
