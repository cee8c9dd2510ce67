//go:build long

package e2e

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
)

// Any node lists the sources of the others, also when the only host of one is down. No source is implied here.
func TestSourcesListedByOtherNodes(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3, "--replicas", "1", "--store", "file://"+t.TempDir(), "--dead-after", "1h")
	for _, name := range []string{"billing", "shop"} {
		attach(t, nodes[0].Source(name), newPrimary(t))
	}
	hostOf := func(source string) (string, int) {
		out := shows(t, nodes[0], 0, "source list", `^`+source+` +streaming .* never +[^,\s]+$`)
		name := regexp.MustCompile(`(?m)^` + source + ` .* (\S+)$`).FindStringSubmatch(out)[1]
		return name, 1 + slices.Index([]string{"node2", "node3"}, name)
	}
	lost, i := hostOf("billing")
	if other, _ := hostOf("shop"); other == lost {
		t.Fatalf("both sources live on %s", lost)
	}
	doctor := "doctor --timeout 20s --clones " + filepath.Join(t.TempDir(), "none")
	for _, n := range nodes {
		for _, command := range []string{"status", "info", "du"} {
			shows(t, n, 0, command, `\ASOURCE +STATE .*\nbilling +streaming .*\nshop +streaming .*\n\z`)
		}
	}
	shows(t, nodes[0], 0, "node list", ` SOURCES +WRITES `, ` 0 +\d+% `, ` 8 +0 .* 1 +\d+% `)

	nodes[i].Kill9()
	n := nodes[(i+1)%len(nodes)]
	shows(t, n, 0, "source list", `^billing +unavailable `, `^shop +streaming `, fmt.Sprintf(`^billing: no response from node %s`, regexp.QuoteMeta(lost)), `^billing: missing shard replicas: 8$`)
	shows(t, n, 1, doctor, `^FAULT +nodes, `, `^effect source billing: the source could not be queried`, `^not checked +primary: source billing: `)
}
