package lint

import (
	"bytes"
	"cmp"
	"os"
	"regexp"
	"strings"
	"testing"
)

const (
	maxLines   = 6000 // of a package, without its tests
	maxMethods = 40   // of a type
)

// The packages and types that exceed those limits have ceilings of their own. Split an item rather than raise its
// ceiling; lower the ceiling when the item shrinks.
var (
	largePackages = map[string]int{
		"chunk":        12150, // one engine under one lock order
		"cmd/everpage": 12700, // one independent file for each command
		"pageapi":      6600,  // the client and the server of one protocol
		"redo":         8800,  // one independent file for each resource manager
	}
	largeTypes = map[string]int{
		"chunk.Store":              149, // reads, writes, layers and garbage collection share its mutex
		"chunk.Writer":             47,  // one method for each kind of change that a record makes
		"cluster.Cluster":          63,  // a node's membership is started, queried and stopped as a unit
		"cluster/fsm.State":        131, // short, pure queries and transitions
		"cmd/node/follow.Follower": 47,  // the interface of an attached primary to the rest of the node
		"pageapi.Client":           85,  // one method for each call of the service, and routing
	}
)

// receiver finds a method's type.
var receiver = regexp.MustCompile(`(?m)^func \((?:\w+ )?\*?(\w+)(?:\[[\w, ]+\])?\) `)

func TestPackagesAndTypesStaySmall(t *testing.T) {
	lines, methods := map[string]int{}, map[string]int{}
	eachFile(t, func(path, pkg string, _ []string, test bool) {
		if test || under(pkg, "deploy") || strings.HasSuffix(path, ".pb.go") {
			return
		}
		f, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		lines[pkg] += bytes.Count(f, []byte("\n"))
		for _, m := range receiver.FindAllSubmatch(f, -1) {
			methods[pkg+"."+string(m[1])]++
		}
	})
	checkSizes(t, "lines", lines, maxLines, largePackages)
	checkSizes(t, "methods", methods, maxMethods, largeTypes)
}

func checkSizes(t *testing.T, unit string, sizes map[string]int, limit int, ceilings map[string]int) {
	for name, n := range sizes {
		if ceiling := cmp.Or(ceilings[name], limit); n > ceiling {
			t.Errorf("%s has %d %s, more than %d: split it", name, n, unit, ceiling)
		}
	}
	for name, ceiling := range ceilings {
		if n := sizes[name]; n <= limit || n < ceiling*85/100 {
			t.Errorf("%s has only %d %s: lower or remove its ceiling of %d", name, n, unit, ceiling)
		}
	}
}
