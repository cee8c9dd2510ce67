package e2e

import (
	"strings"
	"testing"
)

// Commands take a branch by name, and those that they suggest stay on it.
func TestCommandsOnABranch(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	shopPrimary(t, n)
	d := newEndpoint(t, n)
	dev := strings.TrimSpace(n.Must(t, "branch", "create", "dev", "before_accident", "--endpoint", d.address()))
	xid := mustQuery(t, dev, "delete from orders where id = 1 returning xmax")
	// run checks that the output of a command has a text, and returns the rest of that line.
	run := func(text, line string, more ...string) string {
		t.Helper()
		out := n.Must(t, append(strings.Fields(line), more...)...)
		_, rest, found := strings.Cut(out, text)
		if !found {
			t.Fatalf("everpage %s: the output lacks %q:\n%s", line, text, out)
		}
		rest, _, _ = strings.Cut(rest, "\n")
		return rest
	}
	run("1 (main)", "info --source default")
	for _, line := range []string{"info --branch dev", "info --source dev", "history list --source default --branch dev"} {
		run("(branch dev)", line)
	}
	refused(t, n, 3, []string{`branch "nope" does not exist`}, "changes", "--branch", "nope")
	refused(t, n, 3, []string{"is a source, not a branch"}, "changes", "--branch", "default")
	refused(t, n, 2, []string{`belongs to source "default"`}, "changes", "--branch", "dev", "--source", "billing")
	refused(t, n, 1, []string{"branch dev cannot have a standby"}, "restore", t.TempDir(), "--standby", "--branch", "dev")
	refused(t, n, 2, []string{"applies only to sources"}, "detach", "--branch", "dev")
	refused(t, n, 2, []string{"cannot change its parent"}, "branch", "reset", "dev", "--branch", "other")

	on := " --branch dev --clones " + d.home.Dir
	run("transaction "+xid+" changed", "bisect --from before-xid-"+xid+on, "--query", countOrders)
	run("rescued 999 rows", "rescue orders"+on, "--into", dev)
	apply := run("  everpage ", "undo "+xid+on)
	if !strings.Contains(apply, " --branch dev ") || strings.Contains(apply, "--source") {
		t.Errorf("the suggested command is %s", apply)
	}
	run("Undid", strings.Replace(apply, "CONNINFO", dev, 1))
	want(t, dev, countOrders, "1000")
}
