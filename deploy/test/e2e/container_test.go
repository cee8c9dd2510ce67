package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/nodetest"
)

// With only the default capabilities of a container, nothing can be mounted or isolated.
var unprivileged = []string{"setpriv", "--bounding-set", "-all,+chown,+dac_override,+fowner,+fsetid,+kill,+setgid,+setuid,+setpcap,+sys_chroot"}

func TestInAnOrdinaryContainer_Slow(t *testing.T) {
	t.Parallel()
	n, s := newNode(t), newPrimary(t)
	s.MustSQL(t, "postgres", "create table orders (id int primary key, quantity int)", "insert into orders select generate_series(1, 200), 1")
	s.MustSQL(t, "postgres", "create extension dblink")
	attach(t, n, s)
	xid := s.MustSQL(t, "postgres", "with u as (update orders set quantity = 0) select txid_current()")[0][0]
	caughtUp(t, n, s)
	o := newCloneOwner(t, n, s, nil, unprivileged...)
	expect := func(succeeds bool, text string, args ...string) string {
		t.Helper()
		line := slices.Concat(unprivileged, []string{everpage}, args)
		cmd := exec.CommandContext(t.Context(), line[0], line[1:]...)
		cmd.Env = append(os.Environ(), "EVERPAGE_SERVER="+n.Address(), "EVERPAGE_CLONES="+o.home)
		out, err := cmd.CombinedOutput()
		if (err == nil) != succeeds || !strings.Contains(string(out), text) {
			t.Fatalf("everpage %s: error %v; want %q in:\n%s", args, err, text, out)
		}
		return string(out)
	}
	for _, text := range []string{"developers' branches cannot run", "first copy all databases"} {
		expect(true, text, "doctor")
		expect(true, text, "attach", s.URI("postgres"), "--dry-run")
	}
	expect(false, "cannot mount", "clone", "create", "a", "--mount")
	port := fmt.Sprint("--port=", freePort(t))
	expect(false, "Accept that with --allow-no-sandbox", "clone", "create", "a", port)
	expect(true, "can reach the network", "clone", "create", "a", port, "--allow-no-sandbox")
	expect(true, "", "clone", "rm", "a")
	expect(true, "note: copying only", "undo", "--xid", xid, "--into", s.URI("postgres"), "--apply")
	want(t, s.URI("postgres"), "select sum(quantity) from orders", "200")

	d := newEndpointIn(t, n, cloneHome{&nodetest.Clones{Dir: o.home}}, everpage)
	staging := d.branch(n, "create", "staging", "--init", scriptFile(t, "update orders set quantity = 2"))
	for _, host := range []string{"127.0.0.1", s.SocketDir()} {
		mustQuery(t, staging, fmt.Sprintf(`create or replace function call_home() returns trigger language plpgsql as $$begin
			perform dblink_exec('host=%s port=%d user=postgres', 'delete from orders'); return null; end$$;
			create or replace trigger home after insert on orders execute function call_home()`, host, s.Port()))
		queryFails(t, staging, "insert into orders values (0)", "could not establish connection")
	}
	mustQuery(t, staging, "delete from orders where id > 100")
	d.stop(syscall.SIGTERM)
	d.start()
	want(t, staging, "select sum(quantity) from orders", "200")

	certificate := filepath.Join(t.TempDir(), "ci.pem")
	n.Must(t, "cert", "issue", "ci", "--role", "developer", "--source", "staging", "--out", certificate)
	pr := d.branch(n, "create", "pr", "--from", "staging", "--tls-cert", certificate)
	queryFails(t, pr, "select", "requires the sandbox")
	privileged := newEndpoint(t, n, "--allow-no-sandbox")
	want(t, privileged.through(pr), "select sum(quantity) from orders", "200")
	queryFails(t, pr+"@latest", "select", "requires the sandbox")

	t.Run("the flag changes nothing where there is a sandbox", func(t *testing.T) {
		home := newCloneHome(t, n)
		n.Must(t, "clone", "create", "a", "--allow-no-sandbox", "--clones", home.Dir)
		if c := home.list(t)[0]; c.Network || !c.Mounted {
			t.Errorf("the clone is %+v", c.Clone)
		}
	})
}
