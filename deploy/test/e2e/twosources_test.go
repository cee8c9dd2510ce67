package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// twins is a node with the sources default and billing. They are copies of one system, with the same identifier and
// timeline, in which the table whose has the name of the source.
type twins struct {
	n       *nodetest.Node
	servers map[string]*pgtest.Server
	xids    map[string]string // of the update that wrote the name
}

func newTwins(t *testing.T) twins {
	n, first := newNode(t), newPrimary(t)
	first.MustSQL(t, "postgres", "create role app login replication password 'secret'", "create table whose (name text)", "insert into whose values ('nobody')", "grant all on whose to app")
	dir := filepath.Join(t.TempDir(), "copy")
	noError(t, first.Stop(t.Context(), pgtest.Fast))
	noError(t, first.CopyCold(dir))
	noError(t, first.StartAgain(t.Context()))
	w := twins{n, map[string]*pgtest.Server{"default": first, "billing": openTwin(t, dir)}, map[string]string{}}
	attach(t, n, first)
	attach(t, n.Source("billing"), w.servers["billing"])
	for name, s := range w.servers {
		w.xids[name] = s.MustSQL(t, "postgres", "update whose set name = '"+name+"' returning xmin")[0][0]
		s.MustSQL(t, "postgres", "select pg_create_restore_point('named')")
		caughtUp(t, n.Source(name), s)
	}
	return w
}

func openTwin(t *testing.T, dir string) *pgtest.Server {
	t.Helper()
	return openServer(t, dir, pgtest.Config{Dir: t.TempDir(), Settings: primarySettings()})
}

// withEnv runs a command with EVERPAGE_SOURCE, and returns all that it printed.
func (w twins) withEnv(t *testing.T, source, input string, args ...string) (string, error) {
	cmd := exec.CommandContext(t.Context(), everpage, append(args, "--server", w.n.Address())...)
	cmd.Env, cmd.Stdin = append(os.Environ(), "EVERPAGE_SOURCE="+source), strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func wantText(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing in:\n%s", part, text)
		}
	}
}

const selectName = "select name from whose"

func TestTwoSources(t *testing.T) {
	t.Parallel()
	w := newTwins(t)
	n, billing, h := w.n, w.n.Source("billing"), newCloneHome(t, w.n)

	// Mistakes change nothing.
	uri := w.servers["billing"].URI("postgres")
	refused(t, n, 3, []string{`source "nope" does not exist`}, "detach", "--source", "nope")
	refused(t, n, 2, []string{"invalid source name"}, "attach", uri, "--source", "Odd/name")
	refused(t, n, 1, []string{`already attached as source "billing"`}, "attach", uri, "--source", "third")
	refused(t, n, 1, []string{`already attached as source "billing"`}, "attach", uri)
	refused(t, n, 126, []string{`source "nope" does not exist`}, "wal", "fetch", "0000000100000000000000FF", filepath.Join(t.TempDir(), "wal"), "--source", "nope")
	wantText(t, n.Must(t, "__complete", "info", "--source", ""), "default\nbilling\n:")
	if out, err := w.withEnv(t, "nope", "", "node", "list"); err != nil {
		t.Errorf("node list with an unknown source in the environment: %v\n%s", err, out)
	}

	p := startSQLProxy(t, n, h)
	for conninfo, name := range map[string]string{
		conninfoAs(p.port, "app", "postgres@named"):                                         "default",
		conninfoAs(p.port, "app", "billing/postgres@named"):                                 "billing",
		conninfoAs(p.port, "app", "postgres@named", "options='-c everpage.source=billing'"): "billing",
	} {
		want(t, conninfo, selectName, name)
	}
	c := h.create(t, "audit", "--source", "billing")
	want(t, c.URI, selectName, "billing")
	wantText(t, n.Must(t, "clone", "list", "--clones", h.Dir), "SOURCE", "billing", "default")
	refused(t, n, 3, []string{`belongs to source "billing"`}, "clone", "rm", "audit", "--clones", h.Dir, "--source", "default")

	dir := filepath.Join(t.TempDir(), "restored")
	billing.Must(t, "restore", dir)
	want(t, restoredServer(t, dir).URI("postgres"), selectName, "billing")

	out, err := w.withEnv(t, "billing", "", "changes", "--xid", w.xids["billing"], "--clones", h.Dir)
	if err != nil {
		t.Error(err)
	}
	wantText(t, out, "nobody", "billing\n", "everpage undo --xid "+w.xids["billing"], " --source billing")

	branch := fmt.Sprint(c.Branch)
	refused(t, n, 3, []string{`"everpage history list --source default"`}, "history", "drop", branch, "--yes")
	admin, _, err := newClient(t, billing).Admin(t.Context())
	noError(t, err)
	_, err = admin.DropHistory(t.Context(), &pb.DropHistoryRequest{Branch: c.Branch})
	wantText(t, fmt.Sprint(err), `"everpage detach --source billing"`) // the node itself names the source
	billing.Must(t, "detach")
	out, err = w.withEnv(t, "billing", "y\n", "history", "drop", branch, "--abandon-mounts") // of the clone
	if err != nil {
		t.Error(err)
	}
	wantText(t, out, `Delete these lineages of source "billing"?`, "everpage history undrop --source billing "+branch)
	const slots = "select count(*) from pg_replication_slots"
	want(t, uri, slots, "0")
	first := w.servers["default"]
	want(t, first.URI("postgres"), slots, "1")
	first.MustSQL(t, "postgres", "update whose set name = 'still'")
	want(t, conninfoAs(p.port, "app", "postgres@"+caughtUp(t, n, first).String()), selectName, "still")
	if list := n.Must(t, "history", "list"); strings.Contains(list, "deleted") {
		t.Errorf("the history of default was touched:\n%s", list)
	}
}
