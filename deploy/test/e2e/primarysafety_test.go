package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
)

// In a shell whose variables name the primary, a command runs on the branch or not at all.
func TestBranchExec(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	s := shopPrimary(t, n)
	s.MustSQL(t, "shop", "insert into orders values (1)")
	d := newEndpoint(t, n)
	dev := d.branch(n, "create", "dev")
	bin := binOf(t, pgtest.DefaultMajor)
	psql := filepath.Join(bin, "psql")
	services := scriptFile(t, fmt.Sprintf("[primary]\nhost=127.0.0.1\nport=%d\nuser=postgres\ndbname=shop\n", s.Port()))
	env := append(os.Environ(), "PGSERVICEFILE="+services, "PGSERVICE=primary", "PGHOSTADDR=127.0.0.1", "PGHOST=127.0.0.1",
		fmt.Sprint("PGPORT=", s.Port()), "PGUSER=postgres", "PGDATABASE=shop", "DATABASE_URL="+s.URI("shop"), "OTHER=kept")
	for _, c := range []struct {
		args           []string
		status, output string
	}{
		{[]string{"missing", "--", psql, "-c", "delete from orders"}, "exit status 3", "does not exist"},
		{[]string{"", "--", psql, "-c", "delete from orders"}, "exit status 2", ""},
		{[]string{"--", psql, "-c", "delete from orders"}, "exit status 2", "specify one branch"},
		{[]string{"dev", "--", psql, "-c", "delete from orders"}, "exit status 0", "DELETE 1"},
		{[]string{"dev", "--", "sh", "-c", `echo "$DATABASE_URL ${PGHOSTADDR-unset} $OTHER"; exit 42`}, "exit status 42", dev + " unset kept"},
		{[]string{"dev", "--", "sh", "-c", "kill -TERM $$"}, "signal: terminated", ""},
		{[]string{"dev", "--", "no-such-program"}, "exit status 1", "no-such-program"},
	} {
		cmd := exec.CommandContext(t.Context(), everpage, "branch", "exec", "--server", n.Address(), "--endpoint", d.address())
		cmd.Args = append(cmd.Args, c.args...)
		cmd.Env = env
		out, _ := cmd.CombinedOutput()
		if cmd.ProcessState.String() != c.status || !strings.Contains(string(out), c.output) {
			t.Errorf("%q: %s with %q, want %s with %q", c.args, cmd.ProcessState, out, c.status, c.output)
		}
	}
	want(t, dev, countOrders, "0")
	want(t, s.URI("shop"), countOrders, "1")
}

// A standby clone that has replaced the primary is not deleted while the nodes follow it.
func TestFollowedCloneIsNotRemoved_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	s := shopPrimary(t, n)
	s.MustSQL(t, "postgres", "checkpoint")
	caughtUp(t, n, s)
	h := newCloneHome(t, n)
	c := h.create(t, "spare", "--standby")
	noError(t, s.Kill9(t.Context()))
	mustQuery(t, c.URI, "select pg_promote()")
	n.Must(t, "attach", c.URI, "--wait", "--quiet")
	mustQuery(t, c.URI, "insert into orders values (1)")
	waitReadable(t, n, parseLSN(t, mustQuery(t, c.URI, "select pg_current_wal_lsn()")))

	remove := []string{"clone", "rm", "spare", "--clones", h.Dir}
	refused(t, n, 1, []string{"a primary that nodes follow", "--force"}, remove...)
	n.Must(t, "clone", "stop", "spare", "--clones", h.Dir)
	stopped := exec.CommandContext(t.Context(), everpage, remove...)
	stopped.Env = append(os.Environ(), "EVERPAGE_FORCE=true", "EVERPAGE_SERVER="+n.Address())
	if out, err := stopped.CombinedOutput(); err == nil {
		t.Fatalf("the stopped primary was deleted: %s", out)
	}
	n.Must(t, "clone", "start", "spare", "--clones", h.Dir)
	want(t, c.URI, countOrders, "1")
	n.Must(t, "detach")
	n.Must(t, remove...)
}
