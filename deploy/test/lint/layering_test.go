// Package lint holds the rules of the house that no other tool knows, as tests.
package lint

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const root = "../../.."

// layers are the top-level folders, lowest first.
var layers = []string{"wal", "redo", "cluster", "chunk", "backup", "pageapi", "cmd", "deploy"}

func layerOf(pkg string) int {
	return slices.IndexFunc(layers, func(layer string) bool { return under(pkg, layer) })
}

// No package imports from a higher layer, whatever the import table says. Tests may: nothing builds on them.
func TestLayersAreOrdered(t *testing.T) {
	eachFile(t, func(path, pkg string, imports []string, test bool) {
		if layerOf(pkg) < 0 {
			t.Errorf("%s is in no layer", path)
			return
		}
		for _, name := range imports {
			dep, own := strings.CutPrefix(name, "everpage/")
			if own && !test && layerOf(dep) > layerOf(pkg) {
				t.Errorf("%s imports %s, which is in a higher layer: the order is %s", path, dep, strings.Join(layers, " < "))
			}
		}
	})
}

// partsOfCmd are the directories of cmd, lowest first.
var partsOfCmd = []string{
	"cmd/internal", "cmd/compute/postmaster", "cmd/compute/sortorder", "cmd/compute/inquiry", "cmd/compute/walsender", "cmd/node",
	"cmd/compute/clone", "cmd/compute/mountserver", "cmd/compute/replay", "cmd/rows", "cmd/target",
	"cmd/compute/takeover", "cmd/compute/restore", "cmd/compute/endpoint", "cmd/compute/prove", "cmd/compute/primary", "cmd/doctor", "cmd/console", "cmd/everpage",
}

// partsOfRows are the directories of cmd/rows, lowest first.
var partsOfRows = []string{
	"cmd/rows/spoolfile", "cmd/rows/sqlscript", "cmd/rows/life", "cmd/rows/read", "cmd/rows/change", "cmd/rows/trace",
	"cmd/rows/schema", "cmd/rows/rescue", "cmd/rows/undo", "cmd/rows/incident",
}

func partOf(parts []string, pkg string) int {
	return slices.IndexFunc(parts, func(part string) bool { return under(pkg, part) })
}

// The same holds for these parts, which the compiler would let import each other's packages.
func TestPartsAreOrdered(t *testing.T) {
	for parent, parts := range map[string][]string{"cmd": partsOfCmd, "cmd/rows": partsOfRows} {
		eachFile(t, func(path, pkg string, imports []string, test bool) {
			if test || !strings.HasPrefix(pkg, parent+"/") {
				return
			}
			own := partOf(parts, pkg)
			if own < 0 {
				t.Errorf("%s is in no part of %s", path, parent)
			}
			for _, name := range imports {
				if partOf(parts, strings.TrimPrefix(name, "everpage/")) > own {
					t.Errorf("%s imports %s: the order is %s", path, name, strings.Join(parts, " < "))
				}
			}
		})
	}
}

// shared reports whether the order of the parts alone decides on an import: within a part of cmd, and of the parts that
// several others build on.
func shared(pkg, dep string) bool {
	own := partOf(partsOfCmd, pkg)
	return own >= 0 && partOf([]string{partsOfCmd[own], "cmd/compute/postmaster", "cmd/compute/sortorder", "cmd/rows", "cmd/target"}, dep) >= 0
}

// may says which packages of the project a package may import, by path prefix. A package under none of the keys may import nothing.
// The longest key wins. What is not in the table is forbidden.
var may = map[string][]string{
	"wal/pg":                          {},
	"wal/disk":                        {},
	"wal/process":                     {"wal/retry"},
	"cmd/compute/postmaster":          {"wal/retry"},
	"wal/retry":                       {},
	"wal":                             {"wal/pg"},
	"wal/heap":                        {"wal", "wal/pg"},
	"wal/waltest":                     {"wal", "wal/pg"},
	"wal/waldump":                     {"wal", "wal/pg"},
	"wal/stream":                      {"wal", "wal/disk", "wal/pg", "wal/retry"},
	"redo":                            {"wal", "wal/heap", "wal/pg", "redo/page"},
	"redo/page":                       {"wal/pg"},
	"cluster":                         {"cluster/catalog", "cluster/command", "cluster/fsm", "cluster/link", "cluster/members", "cluster/pki", "cluster/placement", "cluster/raft", "wal/disk", "wal/pg", "wal/retry"},
	"cluster/catalog":                 {"cluster/placement", "wal/pg"},
	"cluster/command":                 {"cluster/placement", "wal/pg"},
	"cluster/fsm":                     {"cluster/catalog", "cluster/command", "cluster/placement", "wal", "wal/pg"},
	"cluster/link":                    {"cluster/pki", "wal/retry"},
	"cluster/members":                 {"cluster/ratelog"},
	"cluster/pki":                     {"wal/disk"},
	"cluster/placement":               {"wal/pg"},
	"cluster/placement/placementtest": {"cluster/placement"},
	"cluster/raft":                    {"cluster/fsm", "cluster/link", "cluster/ratelog", "wal/disk", "wal/retry"},
	"cluster/ratelog":                 {},
	"chunk/activity":                  {"wal", "wal/pg"},
	"chunk/format":                    {"cluster/placement", "wal/pg"},
	"chunk/memtable":                  {"chunk/format", "wal/pg"},
	"chunk/pagecache":                 {"wal/pg"},
	"chunk":                           {"chunk/activity", "chunk/format", "chunk/memtable", "chunk/pagecache", "cluster/placement", "redo", "wal", "wal/disk", "wal/pg", "wal/retry"},
	"chunk/ingest":                    {"chunk", "redo", "wal", "wal/pg"},
	"chunk/importer":                  {"chunk", "chunk/ingest", "redo", "wal", "wal/pg", "wal/stream"},
	"chunk/offline":                   {"chunk", "chunk/ingest", "chunk/importer", "redo", "wal", "wal/pg", "wal/stream"},
	"chunk/verify":                    {"chunk", "chunk/ingest", "chunk/importer", "chunk/offline", "redo", "wal", "wal/pg", "wal/stream"},
	"pageapi":                         {"pageapi/walproto", "cluster/link", "cluster/pki", "cluster/placement", "pageapi/access", "pageapi/datadir", "pageapi/frames", "pageapi/pagepb", "pageapi/pgcatalog", "pageapi/quota", "wal", "wal/pg", "wal/retry"},
	"pageapi/access":                  {"cluster/pki"},
	"pageapi/datadir":                 {"pageapi/pgcatalog", "wal", "wal/disk", "wal/heap", "wal/pg"},
	"pageapi/mvcc":                    {"wal/heap", "wal/pg"},
	"pageapi/pgcatalog":               {"pageapi/mvcc", "wal/heap", "wal/pg"},
	"pageapi/fusefs":                  {"wal", "pageapi/datadir", "pageapi/overlay", "wal/pg", "wal/retry"},
	"pageapi/overlay":                 {"cluster/link", "pageapi/datadir", "pageapi/pgcatalog", "redo", "wal/disk", "wal/heap", "wal/pg"},
	"pageapi/pagepb":                  {},
	"pageapi/walproto":                {"wal/pg", "wal/retry"},
	"wal/live":                        {"wal", "wal/pg"},
	"pageapi/frames":                  {},
	"pageapi/quota":                   {"cluster/ratelog"},
	"backup/store":                    {"wal/disk", "wal/retry"},
	"backup/archive":                  {"backup/store", "wal", "wal/pg", "wal/retry"},
	"backup":                          {"backup/archive", "backup/store", "chunk", "cluster/placement", "wal", "wal/disk", "wal/pg", "wal/retry"},
	"backup/storecopy":                {"backup", "backup/archive", "backup/store", "wal/pg"},
	"pageapi/copyrecord":              {"backup/store", "pageapi", "pageapi/pagepb", "wal/pg"},
	"pageapi/attachwait":              {"pageapi", "pageapi/pagepb", "wal/retry"},
	"cmd":                             {""},
	"cmd/compute/clone":               {"cluster/link", "pageapi", "pageapi/datadir", "pageapi/fusefs", "pageapi/overlay", "pageapi/pgcatalog", "wal/disk", "wal/pg", "wal/retry"},
	"cmd/rows/incident/bisect":        {"redo", "wal", "wal/pg"},
	"cmd/console":                     {"cluster/link", "cmd/internal/hint", "wal/pg"},
	"cmd/doctor":                      {"pageapi/pagepb", "wal/pg", "wal/stream"},
	"cmd/internal":                    {"pageapi/datadir", "wal/pg"},
	"cmd/compute/prove":               {"wal/pg"},

	"chunk/internal/notable":            {"redo", "wal", "wal/pg"},
	"cmd/internal/keptfiles":            {"cluster/command", "wal", "wal/pg"},
	"cluster/branchquorum":              {"cluster/command", "wal/pg"},
	"cmd/compute/endpoint/branchserver": {"cluster/branchquorum", "cluster/command", "cmd/compute/clone", "pageapi", "pageapi/pagepb", "wal/pg", "wal/retry"},
	"cmd/compute/endpoint/servercert":   {"cluster/pki"},
	"cmd/internal/freespace":            {"pageapi", "pageapi/datadir", "wal/disk", "wal/pg"},
	"cmd/compute/takeover":              {"pageapi", "pageapi/datadir", "pageapi/pagepb", "wal", "wal/disk", "wal/pg"},
	"cmd/compute/restore":               {"cluster/link", "cmd/compute/clone", "cmd/compute/takeover", "pageapi", "pageapi/datadir", "pageapi/fusefs", "pageapi/overlay", "pageapi/pagepb", "wal/disk", "wal/pg", "wal/retry", "wal/stream"},
	"cmd/rows/incident/episode":         {"wal/pg"},
	"cmd/target":                        {"cmd/internal/values", "pageapi", "pageapi/datadir", "pageapi/pagepb", "wal/pg", "wal/retry"},
	"cmd/rows":                          rows,
	"cmd/rows/read/pageread":            append([]string{"wal/disk"}, rows...),
	"cmd/compute/endpoint":              {"pageapi/datadir", "wal/pg"},
	"cmd/rows/undo":                     append([]string{"wal", "wal/retry", "wal/stream"}, rows...),
	"cmd/internal/hba":                  {"pageapi/datadir", "wal/disk", "wal/pg"},

	"cmd/compute/endpoint/backend":  {"cluster/command", "cmd/compute/clone", "pageapi", "pageapi/datadir", "pageapi/pagepb", "wal", "wal/pg"},
	"cmd/compute/endpoint/masking":  {"redo", "wal", "wal/pg"},
	"cmd/compute/endpoint/rights":   {"pageapi/datadir", "pageapi/pgcatalog", "wal/pg"},
	"cmd/everpage/internal/bench":   engine("chunk/offline", "pageapi"),
	"cmd/doctor/examine":            {"cluster/pki", "cmd/compute/clone", "cmd/node", "pageapi", "pageapi/pagepb", "wal/pg"},
	"cmd/target/relation":           {"pageapi", "pageapi/datadir", "pageapi/pgcatalog", "wal/pg"},
	"cmd/everpage/internal/routine": {"pageapi", "pageapi/pagepb", "wal/pg"},
	"cmd/compute/sortorder":         {"pageapi/datadir", "pageapi/pgcatalog", "wal/pg"},
	"cmd/internal/shutdownfiles":    {"wal/pg", "wal/stream"},
	"cmd/compute/walsender":         {"cluster/branchquorum", "pageapi/walproto", "wal", "wal/pg", "wal/retry"},
	"cmd/compute/inquiry":           {"wal/pg", "wal/retry", "wal/stream"},
	"cmd/internal/restorecmd":       {"wal"},
	"cmd/compute/mountserver":       {"cluster/command", "cmd/compute/inquiry", "cmd/compute/walsender", "pageapi/walproto", "wal", "wal/live", "wal/stream", "cluster/pki", "cmd/compute/clone", "pageapi", "pageapi/datadir", "pageapi/fusefs", "pageapi/overlay", "wal/disk", "wal/pg", "wal/retry"},
	"cmd/compute/replay":            {"cluster/link", "cmd/compute/clone", "pageapi/datadir", "pageapi/pgcatalog", "redo", "wal", "wal/disk", "wal/heap", "wal/pg", "wal/retry", "wal/stream"},
	"cmd/internal/sources":          {"cluster/fsm", "pageapi", "pageapi/pagepb"},
	"cmd/compute/endpoint/sqlproxy": {"pageapi/datadir", "wal/pg"},
	"cmd/internal/values":           {"wal/pg"},
	"deploy":                        {""},

	// The rooms of a node, from the ground up.
	"cmd/node/internal/peer":        engine("pageapi", "pageapi/pagepb"),
	"cmd/node/internal/duty":        {"wal/disk"},
	"cmd/node/internal/target":      engine("pageapi"),
	"cmd/node/internal/accidents":   engine(),
	"cmd/node/internal/clocks":      engine(),
	"cluster/fanout":                {"cluster/placement"},
	"cluster/hostplan":              {"cluster/command", "cluster/fsm", "cluster/placement"},
	"cmd/node/internal/hostdir":     engine(),
	"cmd/node/internal/latest":      engine("cmd/compute/inquiry", "pageapi/pagepb", "wal/heap"),
	"cmd/node/internal/named":       engine("cmd/node/internal/ackmark", "cmd/node/internal/peer"),
	"cmd/node/internal/reconcile":   engine("pageapi/pagepb"),
	"cluster/syncrep":               {"cluster/command", "wal/stream"},
	"cmd/node/internal/succession":  engine("pageapi/datadir"),
	"cmd/node/internal/slotkeeper":  engine(),
	"cmd/node/internal/survey":      {"cluster", "cmd/node/internal/peer", "pageapi/pagepb", "wal/pg"},
	"cmd/node/internal/keys":        engine(),
	"cmd/node/internal/host":        engine("cmd/node/internal/peer"),
	"cmd/node/internal/primaryconf": engine("cmd/compute/inquiry"),
	"cmd/node/internal/follow":      engine("cmd/compute/inquiry", "pageapi/walproto", "cmd/node/internal/ackmark", "cmd/node/internal/peer", "pageapi/datadir"),
	"cmd/node/internal/inventory":   engine(),
	"cmd/node/internal/retention":   engine("cmd/node/internal/peer"),
	"cmd/node/internal/replicate":   engine("cmd/node/internal/inventory", "cmd/node/internal/peer", "cmd/node/internal/survey", "pageapi"),
	"cmd/node/internal/keptstore":   engine("cmd/node/internal/peer", "pageapi/pagepb"),
	"cmd/node/internal/objectstore": engine("cmd/node/internal/keptstore", "cmd/node/internal/follow", "cmd/node/internal/peer"),
	"cmd/node/internal/recovery":    engine("cmd/node/internal/keptstore", "cmd/node/internal/follow", "cmd/node/internal/objectstore", "pageapi"),
	"cmd/node/internal/diskcache":   engine("cmd/node/internal/objectstore"),
	"cmd/node/internal/damage":      engine("cmd/node/internal/follow", "cmd/node/internal/peer", "pageapi", "pageapi/datadir", "pageapi/pgcatalog"),
	"cmd/node/internal/lead":        engine("cluster/raft", "cmd/node/internal/follow", "cmd/node/internal/inventory", "cmd/node/internal/peer", "cmd/node/internal/retention"),
	"cmd/node/internal/ackmark":     {"wal/disk", "wal/pg"},
	"cmd/node/internal/failover":    engine("cmd/node/internal/follow", "cmd/node/internal/objectstore", "cmd/node/internal/peer", "pageapi", "pageapi/pagepb", "pageapi/walproto"),
	"cmd/node/internal/columns":     engine("pageapi/pgcatalog"),
	"cmd/node/internal/branchrpc":   engine("cmd/node/internal/named", "pageapi", "pageapi/datadir", "pageapi/pagepb"),
	"cmd/node/internal/rpc": engine("cmd/node/internal/keptstore", "cmd/node/internal/failover", "pageapi/walproto", "cmd/node/internal/branchrpc", "cmd/node/internal/damage", "cmd/node/internal/diskcache", "cmd/node/internal/follow", "cmd/node/internal/named", "cmd/node/internal/inventory", "cmd/node/internal/keys", "cmd/node/internal/objectstore", "cmd/node/internal/peer", "cmd/node/internal/retention",
		"chunk/activity", "pageapi", "pageapi/access", "pageapi/datadir", "pageapi/pagepb", "pageapi/quota"),
	"cmd/node/internal/metrics": engine("cmd/node/internal/damage", "cmd/node/internal/diskcache", "cmd/node/internal/follow", "cmd/node/internal/rpc", "pageapi", "pageapi/pagepb"),
	"cmd/node":                  {""},
}

// rows is what the packages that read changed rows may import.
var rows = []string{"cmd/internal/values", "pageapi", "pageapi/datadir", "pageapi/mvcc", "pageapi/pgcatalog", "wal/heap", "wal/pg"}

// engine is what every room of a node may build on, with the rooms below it.
func engine(rooms ...string) []string {
	return append(rooms, "backup", "backup/archive", "backup/store", "chunk", "chunk/importer", "chunk/ingest", "cluster", "cluster/catalog", "cluster/command", "cluster/fsm",
		"cluster/branchquorum", "cluster/fanout", "cluster/hostplan", "cluster/syncrep",
		"cluster/link", "cluster/pki", "cluster/placement", "redo", "wal", "wal/disk", "wal/pg", "wal/retry", "wal/stream")
}

// outside says which foreign modules only some packages may import.
var outside = map[string][]string{
	"google.golang.org/grpc":              {"pageapi", "cmd/everpage", "cmd/doctor/examine", "cmd/internal/sources", "cmd/compute/takeover", "cmd/node/internal/peer", "cmd/node/internal/rpc", "cmd/node/internal/branchrpc", "deploy"},
	"github.com/cockroachdb/pebble":       {"chunk", "wal", "cmd/node/internal/follow", "deploy"}, // but for chunk: the file system interface
	"github.com/hanwen/go-fuse":           {"pageapi/fusefs", "deploy"},
	"github.com/jackc":                    {"wal/stream", "cmd/compute/clone", "cmd/compute/endpoint", "cmd/everpage", "cmd/internal", "cmd/compute/prove", "cmd/compute/replay", "cmd/rows", "cmd/compute/sortorder", "deploy"},
	"github.com/spf13":                    {"cmd/everpage", "cmd/internal/values", "deploy"},
	"github.com/coreos/go-systemd":        {"cmd/everpage"},
	"github.com/hashicorp":                {"cluster", "deploy/test/sim"},
	"github.com/aws":                      {"backup", "deploy/test"},
	"github.com/prometheus/client_golang": {"cmd/node", "cmd/compute/primary"},
	"github.com/prometheus/client_model":  {"cmd/node"},
}

func under(path, prefix string) bool {
	return prefix == "" || path == prefix || strings.HasPrefix(path, prefix+"/")
}

// internalTo reports whether dep is an internal package that the compiler lets pkg import.
func internalTo(pkg, dep string) bool {
	parent, _, found := strings.Cut(dep, "/internal/")
	return found && under(pkg, parent)
}

func allowed(pkg string) ([]string, bool) {
	best, found := "", false
	for key := range may {
		if under(pkg, key) && len(key) >= len(best) {
			best, found = key, true
		}
	}
	return may[best], found
}

// eachFile parses every Go file of the project that is not generated.
func eachFile(t *testing.T, fn func(path, pkg string, imports []string, test bool)) {
	t.Helper()
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && strings.HasPrefix(d.Name(), ".") && d.Name() != ".." {
			return filepath.SkipDir
		}
		if d.IsDir() || !strings.HasSuffix(path, ".go") {
			return nil
		}
		f, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(root, filepath.Dir(path))
		if err != nil {
			return err
		}
		var imports []string
		for _, i := range f.Imports {
			name, err := strconv.Unquote(i.Path.Value)
			if err != nil {
				return err
			}
			imports = append(imports, name)
		}
		fn(path, filepath.ToSlash(rel), imports, strings.HasSuffix(path, "_test.go"))
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestImportsFollowTheTable(t *testing.T) {
	files := 0
	eachFile(t, func(path, pkg string, imports []string, test bool) {
		files++
		list, known := allowed(pkg)
		if under(pkg, "cmd/node") && may[pkg] == nil {
			known = false // each room is named: else a new one could know all
		}
		if !known {
			t.Errorf("%s: package %s is not in the import table", path, pkg)
			return
		}
		for _, name := range imports {
			for module, users := range outside {
				if under(name, module) || strings.HasPrefix(name, module+"/") {
					ok := test
					for _, u := range users {
						ok = ok || under(pkg, u)
					}
					if !ok {
						t.Errorf("%s imports %s, which is for %s only", path, name, strings.Join(users, ", "))
					}
				}
			}
			own, inside := strings.CutPrefix(name, "everpage/")
			if !inside || (test && under(own, "deploy")) || own == pkg {
				continue
			}
			ok := internalTo(pkg, own) || shared(pkg, own) || own == "cluster/mountmode" || own == "wal/process"
			for _, a := range list {
				ok = ok || a == own || a == "" || (a == "pageapi/pagepb" && under(own, a))
			}
			if !ok && !test {
				t.Errorf("%s imports %s: the import table allows %s only %q", path, own, pkg, list)
			}
		}
	})
	if files < 50 {
		t.Fatalf("only %d Go files were found", files)
	}
}

// The environment, signals and the process's end belong to the commands.
func TestAmbientStateBelongsToCommands(t *testing.T) {
	banned := []string{"os.Getenv(", "os.LookupEnv(", "os.Exit(", "signal.Notify", "func init()"}
	eachFile(t, func(path, pkg string, _ []string, test bool) {
		if test || under(pkg, "cmd/everpage") || pkg == "cmd/node" || pkg == "cmd/internal/values" || under(pkg, "deploy") || strings.HasSuffix(path, ".pb.go") {
			return
		}
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, word := range banned {
			if strings.Contains(string(b), word) {
				t.Errorf("%s: %s belongs to cmd", path, strings.TrimSuffix(word, "("))
			}
		}
	})
}

func TestTopLevelHoldsOnlyItsFolders(t *testing.T) {
	want := map[string]bool{"cluster": true, "chunk": true, "wal": true, "redo": true, "pageapi": true, "backup": true, "cmd": true, "deploy": true,
		"docs": true, "README.md": true, "ARCHITECTURE.md": true, "CHANGELOG.md": true, "LICENSE": true, "Makefile": true, "go.mod": true, "go.sum": true,
		"bin": true, "dist": true, "out": true} // made by make, ignored by git
	entries, err := os.ReadDir(root)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if !want[e.Name()] && !strings.HasPrefix(e.Name(), ".") {
			t.Errorf("%s does not belong at the top", e.Name())
		}
	}
}
