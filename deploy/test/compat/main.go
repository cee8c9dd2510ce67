// Command compat checks that programs written for a release keep working: it compares the exported Go API, the protobuf
// definitions, the command line, the JSON fields, the exit codes and the metrics of two source trees. Additions pass.
//
//	go run ./deploy/test/compat "$(deploy/test/package/before.sh --source 0.7)" .
package main

import (
	"errors"
	"fmt"
	"go/types"
	"maps"
	"os"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
	"golang.org/x/tools/go/packages"
)

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: compat RELEASED_TREE NEW_TREE")
		os.Exit(2)
	}
	if err := run(os.Args[1], os.Args[2]); err != nil {
		fmt.Fprintln(os.Stderr, "compat:", err)
		os.Exit(1)
	}
}

func run(releasedDir, currentDir string) error {
	var released, current *surface
	var g errgroup.Group
	g.Go(func() (err error) { released, err = read(releasedDir); return err })
	g.Go(func() (err error) { current, err = read(currentDir); return err })
	if err := g.Wait(); err != nil {
		return err
	}
	if broken := compare(released, current); len(broken) > 0 {
		return fmt.Errorf("these changes break programs that were written for the release:\n  %s", strings.Join(broken, "\n  "))
	}
	fmt.Printf("compatible with the release: %d Go packages, %d protobuf declarations, %d commands and flags, %d JSON objects, %d exit codes and metrics\n",
		len(released.api), len(released.protos), len(released.commands), len(released.objects), len(released.constants))
	return nil
}

// surface is what programs can depend on in one source tree.
type surface struct {
	api       []*types.Package
	objects   []jsonObject
	protos    declarations
	commands  declarations
	constants declarations
}

// declarations maps a name to a description that must not change.
type declarations map[string]string

func read(dir string) (*surface, error) {
	pkgs, err := load(dir)
	if err != nil {
		return nil, err
	}
	s := &surface{api: publicPackages(pkgs), objects: jsonObjects(pkgs), constants: constants(pkgs)}
	if s.protos, err = protos(dir); err != nil {
		return nil, err
	}
	if s.commands, err = commands(dir); err != nil {
		return nil, err
	}
	if min(len(s.api), len(s.objects), len(s.constants), len(s.protos), len(s.commands)) == 0 {
		return nil, fmt.Errorf("%s: found no packages, JSON objects, constants, protobuf declarations or commands", dir)
	}
	return s, nil
}

// load type-checks the packages of the product, which are all but those below deploy.
func load(dir string) ([]*packages.Package, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var patterns []string
	for _, e := range entries {
		if e.IsDir() && e.Name() != "deploy" && !strings.HasPrefix(e.Name(), ".") {
			patterns = append(patterns, "./"+e.Name()+"/...")
		}
	}
	mode := packages.NeedName | packages.NeedImports | packages.NeedTypes | packages.NeedSyntax | packages.NeedTypesInfo
	pkgs, err := packages.Load(&packages.Config{Dir: dir, Mode: mode}, patterns...)
	for _, p := range pkgs {
		for _, e := range p.Errors {
			err = errors.Join(err, e)
		}
	}
	return pkgs, err
}

// compare lists the incompatible changes.
func compare(released, current *surface) []string {
	return slices.Concat(
		apiChanges(released.api, current.api),
		jsonChanges(released.objects, current.objects),
		released.protos.changes(current.protos),
		released.commands.changes(current.commands),
		released.constants.changes(current.constants),
	)
}

// announced has the intended changes of defaults since the release, as "NAME: NEW DESCRIPTION". docs/upgrading.md
// explains each.
var announced = map[string]bool{}

// changes lists the declarations that current lacks or describes differently.
func (d declarations) changes(current declarations) (broken []string) {
	for _, name := range slices.Sorted(maps.Keys(d)) {
		switch now, ok := current[name]; {
		case !ok:
			broken = append(broken, name+": removed")
		case now != d[name] && !announced[name+": "+now]:
			broken = append(broken, fmt.Sprintf("%s: changed from %s to %s", name, d[name], now))
		}
	}
	return broken
}
