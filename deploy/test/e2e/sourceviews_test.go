package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// shows waits until a command exits with a code and prints what matches all patterns.
func shows(t *testing.T, n *nodetest.Node, code int, command string, patterns ...string) (out string) {
	t.Helper()
	eventually(t, "everpage "+command, func() (bool, string) {
		r := n.Run(t.Context(), strings.Fields(command)...)
		out = r.Stdout
		missing := slices.IndexFunc(patterns, func(p string) bool { return !regexp.MustCompile("(?m)" + p).MatchString(out) })
		return r.Code == code && missing < 0, fmt.Sprintf("exit code %d, pattern %d of %q is missing in:\n%s%s", r.Code, missing, patterns, out, r.Stderr)
	})
	t.Logf("everpage %s:\n%s", command, out)
	return out
}

// Of two sources, one loses its primary and then cannot start. Every view tells which, and the node stays in service.
func TestViewsOfTwoSources_Slow(t *testing.T) {
	t.Parallel()
	http := fmt.Sprintf("127.0.0.1:%d", freePort(t))
	n := newNode(t, "--node", "node1", "--http", http, "--store", "file://"+t.TempDir())
	shop, second := newPrimary(t), newPrimary(t)
	billing := n.Source("billing")
	lacks := func(text, unwanted string) {
		t.Helper()
		if strings.Contains(text, unwanted) {
			t.Errorf("%q is in:\n%s", unwanted, text)
		}
	}
	metrics := func(lines ...string) {
		t.Helper()
		eventually(t, fmt.Sprintf("the metrics have %q", lines), func() (bool, string) {
			text := ask(t, http, "/metrics", 200, "")
			return !slices.ContainsFunc(lines, func(line string) bool { return !strings.Contains(text, "\n"+line+"\n") }), text
		})
	}
	doctor := "doctor --timeout 20s --clones " + filepath.Join(t.TempDir(), "none")

	attach(t, n, shop)
	lacks(shows(t, n, 0, "status -o json", `"streaming"`), `"source`)
	attach(t, billing, second)
	second.MustSQL(t, "postgres", "create table invoices as select 1 i")
	caughtUp(t, billing, second)
	billing.Must(t, "retention", "set", "30d", "--yes")
	billing.Must(t, "backup", "now")
	shows(t, n, 0, "source list", `^default +streaming .* node1$`, `^billing +streaming .* 30d .* never +node1$`)
	shows(t, n, 0, "status", `^slot +everpage_main_node1$`, `^billing +streaming `)
	shows(t, n, 0, "status -o json", `"slot": "everpage_main_node1"`, `"source": "default"`, `"name": "billing"`)
	shows(t, n, 0, "info", `^lineage +1 \(main\)`, `^billing +streaming +20\d\d-.* 30d `)
	shows(t, n, 0, "du", `^total history`, `^billing +streaming .*( [1-9]\d* [kM]B +){2}[1-9]\d* [kM]B$`)
	shows(t, n, 0, "node list", ` SOURCES +WRITES +SIZE$`, `^node1 .* 1 +\d+% +\d+ [kM]B$`)
	lacks(shows(t, n, 0, "status --source billing", `^source +billing$`, `^slot +everpage_main_billing_node1$`), "default")
	metrics("everpage_following 1", `everpage_following{source="billing"} 1`, `everpage_source_running{source="billing"} 1`, `everpage_source_hosts_up{source="billing"} 1`)
	lacks(ask(t, http, "/metrics", 200, "everpage_leader 1"), `everpage_leader{`)

	noError(t, second.Stop(t.Context(), pgtest.Immediate))
	shows(t, n, 0, "source list", `^default +streaming `, `^billing +waiting `, `^billing: \S`)
	lacks(shows(t, n, 1, doctor, `^FAULT +primary, source billing: `, `everpage attach --source billing CONNINFO`), "FAULT  primary, source default")
	metrics("everpage_following 1", `everpage_following{source="billing"} 0`, `everpage_attached{source="billing"} 1`)
	if list := examined(t, n.Source("default")); slices.ContainsFunc(list, func(f fault) bool { return f.Check == "primary" }) {
		t.Errorf("doctor --source default: %+v", list)
	}

	// A file in place of its page store keeps the source from starting.
	noError(t, n.Stop())
	stores, err := filepath.Glob(filepath.Join(n.Data(), "sources", "billing.*", "store"))
	if err != nil || len(stores) != 1 {
		t.Fatal(stores, err)
	}
	noError(t, os.RemoveAll(stores[0]))
	noError(t, os.WriteFile(stores[0], nil, 0o600))
	noError(t, n.StartAgain(t.Context()))
	shows(t, n, 0, "status", `^state +streaming$`, `^billing +unavailable `, `^billing: stopped on node node1: \S`)
	shows(t, n, 1, doctor, `^FAULT +sources, source billing, node1: the source has stopped`)
	shows(t, n, 1, doctor+" --source billing", `^FAULT +sources, source billing, node1: the source has stopped`)
	metrics("everpage_following 1", `everpage_source_running{source="billing"} 0`)
	ask(t, http, "/livez", 200, "streaming")
	ask(t, http, "/healthz", 200, "source billing has stopped")
	ask(t, http, "/readyz", 200, "ready")

	// Without the default source, the broken one is implied: the table is printed, but the command fails.
	n.Must(t, "source", "rm", "default", "--yes")
	shows(t, n, 5, "info", `^default +removed `, `^billing +unavailable `)
}
