package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// This file checks that a node reaches its network and its object store only through its configuration. There are two
// ways past that: using a function that always takes the operating system's, and building a carrier without filling it.
// A carrier is a struct with a field that passes the network down; an empty field means the operating system's.

// direct lists, by package name, what ignores a node's configuration.
var direct = map[string][]string{
	"net":    {"Dial", "Dialer", "DialTCP", "DialTimeout", "DialUDP", "DialUnix", "Listen", "ListenConfig", "ListenPacket", "ListenTCP", "ListenUDP", "ListenUnix"},
	"tls":    {"Dial", "Dialer", "DialWithDialer", "Listen"},
	"http":   {"Client", "DefaultClient", "DefaultTransport", "Get", "Head", "ListenAndServe", "ListenAndServeTLS", "Post"},
	"pgconn": {"Connect", "ConnectConfig", "ConnectWithOptions"},

	"link":    {"DialLocal", "RunsAs"},
	"pageapi": {"NewClient"},
	"store":   {"Open"},
	"stream":  {"Connect", "ConnectOne", "ReadActivity", "StandbyBackupEnd", "SynchronousNames"},
}

// mayBypass lists the exceptions by file.
var mayBypass = map[string][]string{
	"backup/store/s3client.go":                 {"net.Dialer"},                          // behind store.Open
	"cluster/link/network.go":                  {"net.Dialer", "net.Listen"},            // the default
	"cmd/node/alone.go":                        {"cluster.Config without Network"},      // the node is stopped
	"cluster/alone.go":                         {"raft.Options without Network"},        // likewise
	"cmd/node/config.go":                       {"node.Config without Network"},         // the defaults
	"cmd/node/internal/follow/preflight.go":    {"follow.Slots without connector"},      // only names a slot
	"cmd/node/internal/objectstore/backend.go": {"store.Open"},                          // the default
	"cmd/node/internal/slotkeeper/leftover.go": {"slotkeeper.Keeper without Connector"}, // only forgets records
	"pageapi/client.go":                        {"link.Dialer without Network"},         // NewClient
	"cluster/link/dial.go":                     {"link.Dialer without Network"},         // Access, which is for commands
	"wal/stream/connect.go":                    {"pgconn.ConnectConfig"},                // with the Connector's DialFunc
	"wal/stream/connector.go":                  {"net.Dialer", "stream.Connector without Network"},
}

func TestNodesUseTheirConfiguredNetwork(t *testing.T) {
	parts := []string{"wal", "cluster", "chunk", "backup", "pageapi", "cmd/node", "cmd/doctor"}
	files, carriers := map[string]*ast.File{}, map[string]string{}
	eachFile(t, func(file, pkg string, _ []string, test bool) {
		if test || partOf(parts, pkg) < 0 || strings.HasSuffix(file, ".pb.go") {
			return
		}
		f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		files[path.Join(pkg, filepath.Base(file))] = f
		addCarriers(carriers, f)
	})
	for name, f := range files {
		found := bypasses(f, carriers)
		for _, what := range found {
			if !slices.Contains(mayBypass[name], what) {
				t.Errorf("%s: %s bypasses the network or the object store in node.Config", name, what)
			}
		}
		for _, what := range mayBypass[name] {
			if !slices.Contains(found, what) {
				t.Errorf("%s no longer needs the exception for %s", name, what)
			}
		}
	}
}

// nameIn returns an identifier of a file in the form package.Name, and "" for any other expression.
func nameIn(f *ast.File, e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return f.Name.Name + "." + e.Name
	case *ast.SelectorExpr:
		if pkg, ok := e.X.(*ast.Ident); ok {
			return pkg.Name + "." + e.Sel.Name
		}
	}
	return ""
}

// addCarriers maps the name of each carrier that a file declares to its field.
func addCarriers(carriers map[string]string, f *ast.File) {
	networks := []string{"link.Network", "stream.Network", "stream.Connector"}
	for n := range ast.Preorder(f) {
		spec, ok := n.(*ast.TypeSpec)
		if !ok {
			continue
		}
		structure, ok := spec.Type.(*ast.StructType)
		if !ok {
			continue
		}
		for _, field := range structure.Fields.List {
			if len(field.Names) > 0 && slices.Contains(networks, nameIn(f, field.Type)) {
				carriers[nameIn(f, spec.Name)] = field.Names[0].Name
			}
		}
	}
}

// bypasses describes each place in a file that ignores the configuration.
func bypasses(f *ast.File, carriers map[string]string) (found []string) {
	for n := range ast.Preorder(f) {
		switch n := n.(type) {
		case *ast.SelectorExpr:
			if pkg, ok := n.X.(*ast.Ident); ok && slices.Contains(direct[pkg.Name], n.Sel.Name) {
				found = append(found, nameIn(f, n))
			}
		case *ast.CallExpr:
			if isName(n.Fun, "grpc", "NewClient") && !mentions(n, "WithContextDialer") {
				found = append(found, "grpc.NewClient without WithContextDialer")
			}
		case *ast.CompositeLit:
			name := nameIn(f, n.Type)
			field, carries := carriers[name]
			setsField := func(e ast.Expr) bool {
				pair, ok := e.(*ast.KeyValueExpr)
				return !ok || mentions(pair.Key, field) // a literal without keys sets all fields
			}
			if carries && !slices.ContainsFunc(n.Elts, setsField) {
				found = append(found, name+" without "+field)
			}
		}
	}
	return found
}

func mentions(tree ast.Node, name string) bool {
	for n := range ast.Preorder(tree) {
		if id, ok := n.(*ast.Ident); ok && id.Name == name {
			return true
		}
	}
	return false
}

func TestBypassesAreFound(t *testing.T) {
	for expression, want := range map[string]int{
		"net.Listen(a, b)":                             1,
		"new(net.Dialer)":                              1,
		"network.Listen(a, b)":                         0,
		"stream.ConnectOne":                            1,
		"opt.Connector.ConnectOne":                     0,
		"Options{Name: a}":                             1,
		"&p.Options{}":                                 1,
		"Options{Connector: a}":                        0,
		"grpc.NewClient(a)":                            1,
		"grpc.NewClient(a, grpc.WithContextDialer(b))": 0,
	} {
		source := "package p; type Options struct{ Connector stream.Connector }; var _ = " + expression
		f, err := parser.ParseFile(token.NewFileSet(), "", source, 0)
		if err != nil {
			t.Fatal(err)
		}
		carriers := map[string]string{}
		addCarriers(carriers, f)
		if got := bypasses(f, carriers); len(got) != want {
			t.Errorf("%s: found %q, want %d", expression, got, want)
		}
	}
}
