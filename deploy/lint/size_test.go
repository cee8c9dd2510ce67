package lint

import (
	"bytes"
	"cmp"
	"os"
	"strings"
	"testing"
)

// maxLines limits a package, without its tests, comments and blank lines.
const maxLines = 5200

// largePackages exceed that limit and have ceilings of their own. Split a package rather than raise its ceiling; lower
// the ceiling when the package shrinks.
var largePackages = map[string]int{
	"chunk":        10500, // one engine under one lock order
	"cmd/everpage": 10300, // one independent file for each command
	"pageapi":      5520,  // the client and the server of one protocol
	"redo":         7400,  // one independent file for each resource manager
}

func TestPackagesStaySmall(t *testing.T) {
	lines := map[string]int{}
	eachFile(t, func(path, pkg string, _ []string, test bool) {
		if test || under(pkg, "deploy") || strings.HasSuffix(path, ".pb.go") {
			return
		}
		f, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for line := range bytes.Lines(f) {
			if line = bytes.TrimSpace(line); len(line) > 0 && !bytes.HasPrefix(line, []byte("//")) {
				lines[pkg]++
			}
		}
	})
	for name, n := range lines {
		if ceiling := cmp.Or(largePackages[name], maxLines); n > ceiling {
			t.Errorf("%s has %d lines, more than %d: split it", name, n, ceiling)
		}
	}
	for name, ceiling := range largePackages {
		if n := lines[name]; n <= maxLines || n < ceiling*85/100 {
			t.Errorf("%s has only %d lines: lower or remove its ceiling of %d", name, n, ceiling)
		}
	}
}
